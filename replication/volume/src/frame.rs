//! The frames of a state in place: a list of byte strings, each behind its u32 LE length, compressed with zstd.

use hedgerow_replication::delta::Effort;

use crate::state::CHUNK;
use crate::tree::Edit;

/// The most items in a frame.
pub const ITEMS_MAX: usize = 8192;
/// The most whole chunks in a frame.
pub const CHUNKS_MAX: usize = 256;
/// The longest frame before compression.
pub const PLAIN_BYTES_MAX: usize = CHUNKS_MAX * (4 + CHUNK as usize);
/// The longest frame.
pub const PACKED_BYTES_MAX: usize = PLAIN_BYTES_MAX + PLAIN_BYTES_MAX / 128;

/// Makes a frame. Also returns the compression level that was used.
pub fn pack(items: &[Vec<u8>], effort: Effort) -> std::io::Result<(Vec<u8>, Effort)> {
    let mut plain = Vec::with_capacity(items.iter().map(|it| 4 + it.len()).sum());
    for item in items {
        plain.extend_from_slice(&(item.len() as u32).to_le_bytes());
        plain.extend_from_slice(item);
    }
    compress(&plain, effort)
}

/// Compresses bytes with zstd. Also returns the compression level that was used.
pub fn compress(plain: &[u8], effort: Effort) -> std::io::Result<(Vec<u8>, Effort)> {
    // The lowest level skips photos and encrypted data quickly. A higher one would gain nothing there.
    let fastest = zstd::bulk::compress(plain, 1)?;
    let level = match effort {
        _ if fastest.len() >= plain.len() / 16 * 15 => return Ok((fastest, Effort::Fastest)),
        Effort::Fastest | Effort::Fast => return Ok((fastest, Effort::Fastest)),
        Effort::Normal => 6,
        Effort::Smallest => 12,
    };
    Ok((std::cmp::min_by_key(fastest, zstd::bulk::compress(plain, level)?, Vec::len), effort))
}

/// The items of a frame from a peer. None if it is malformed, or exceeds a limit.
pub fn unpack(frame: &[u8]) -> Option<Vec<Vec<u8>>> {
    // A buffer of the largest size would come from the kernel each time, page by page.
    let stated = zstd::zstd_safe::get_frame_content_size(frame).ok()?.unwrap_or(u64::MAX);
    let plain = zstd::bulk::decompress(frame, stated.min(PLAIN_BYTES_MAX as u64) as usize).ok()?;
    let (mut rest, mut items) = (&plain[..], Vec::new());
    while let Some((length, after)) = rest.split_first_chunk().filter(|_| items.len() < ITEMS_MAX) {
        let item;
        (item, rest) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        items.push(item.to_vec());
    }
    rest.is_empty().then_some(items)
}

/// A changed row is two items: its key, and its value with one more byte. An empty value is a removal.
pub fn from_edit((key, value): Edit) -> [Vec<u8>; 2] {
    [key, value.map_or_else(Vec::new, |it| [&it[..], &[1]].concat())]
}

/// The reverse of [`from_edit`].
pub fn to_edits(items: &[Vec<u8>]) -> impl Iterator<Item = Edit> {
    let pairs = items.as_chunks::<2>().0.iter();
    pairs.map(|[key, value]| (key.clone(), value.split_last().map(|(_, it)| it.to_vec())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_keeps_its_items_and_its_limits() {
        let largest = hedgerow_testkit::random_bytes(1, PLAIN_BYTES_MAX - 4);
        for items in [vec![], vec![vec![], vec![7; 999]], vec![largest]] {
            let (frame, effort) = pack(&items, Effort::Smallest).unwrap();
            assert_eq!(effort == Effort::Smallest, items.len() == 2);
            assert!(frame.len() <= PACKED_BYTES_MAX && unpack(&frame).unwrap() == items);
            assert!(unpack(&frame[..frame.len() - 1]).is_none());
        }
        for items in [vec![vec![]; ITEMS_MAX + 1], vec![vec![0; PLAIN_BYTES_MAX]]] {
            assert!(unpack(&pack(&items, Effort::Fastest).unwrap().0).is_none());
        }
    }
}
