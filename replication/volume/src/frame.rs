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

/// A shorter frame is compressed without a test, and so is one whose items are shorter on average.
const SAMPLED_BYTES_MIN: usize = 256 << 10;
const SAMPLED_ITEM_BYTES_MIN: usize = 4 << 10;
const SAMPLE_BYTES: usize = 256;

/// Makes a frame. Also returns the compression level that was used.
pub fn pack(items: &[Vec<u8>], effort: Effort) -> std::io::Result<(Vec<u8>, Effort)> {
    let plain_bytes = items.iter().map(|it| 4 + it.len()).sum();
    let is_bulk = plain_bytes >= SAMPLED_BYTES_MIN.max(items.len() * SAMPLED_ITEM_BYTES_MIN);
    // Samples miss repeats that are far apart. Only a slow link is worth the search for them.
    if is_bulk && effort < Effort::Smallest && is_incompressible(items)? {
        return Ok((store(items, plain_bytes), Effort::Fastest));
    }

    let mut plain = Vec::with_capacity(plain_bytes);
    for item in items {
        plain.extend_from_slice(&(item.len() as u32).to_le_bytes());
        plain.extend_from_slice(item);
    }
    compress(&plain, effort)
}

/// Judges by a sample of each chunk. Its place varies, because the pages of a database have their free space at one place.
fn is_incompressible(items: &[Vec<u8>]) -> std::io::Result<bool> {
    // 39 shares no factor with the 64 samples of a chunk, so all places get their turn.
    const STRIDE: usize = 39 * SAMPLE_BYTES;

    let mut sample = Vec::new();
    for (number, chunk) in items.iter().flat_map(|item| item.chunks(CHUNK as usize)).enumerate() {
        let start = number * STRIDE % chunk.len();
        sample.extend_from_slice(&chunk[start..chunk.len().min(start + SAMPLE_BYTES)]);
    }
    Ok(zstd::bulk::compress(&sample, 1)?.len() >= sample.len())
}

/// A zstd frame of raw blocks (RFC 8878, section 3.1.1). The library would need two more buffers of that size.
fn store(items: &[Vec<u8>], plain_bytes: usize) -> Vec<u8> {
    /// The magic number, and a descriptor for a single segment whose size takes four bytes.
    const HEADER: [u8; 5] = [0x28, 0xb5, 0x2f, 0xfd, 0xa0];
    const EMPTY_LAST_BLOCK: [u8; 3] = [1, 0, 0];
    const BLOCK_BYTES_MAX: usize = 128 << 10;

    let mut frame = Vec::with_capacity(plain_bytes + plain_bytes / 128);
    frame.extend(HEADER);
    frame.extend((plain_bytes as u32).to_le_bytes());
    for item in items {
        let length = (item.len() as u32).to_le_bytes();
        for block in std::iter::once(&length[..]).chain(item.chunks(BLOCK_BYTES_MAX)) {
            frame.extend(&((block.len() as u32) << 3).to_le_bytes()[..3]);
            frame.extend_from_slice(block);
        }
    }
    frame.extend(EMPTY_LAST_BLOCK);
    frame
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

    #[test]
    fn only_incompressible_items_are_stored_as_they_are() {
        let random = |seed, length| hedgerow_testkit::random_bytes(seed, length);
        let mut items = Vec::from_iter((0..64).map(|seed| random(seed, CHUNK as usize)));
        items.extend([Vec::new(), random(99, 300_000)]);
        let (stored, _) = pack(&items, Effort::Fastest).unwrap();
        let plain_bytes = items.iter().map(|it| 4 + it.len()).sum();
        assert!(stored == store(&items, plain_bytes) && unpack(&stored).unwrap() == items);

        items[..64].iter_mut().for_each(|chunk| chunk[15_000..].fill(0));
        let (packed, _) = pack(&items, Effort::Fastest).unwrap();
        assert!(packed.len() < plain_bytes - 80_000 && unpack(&packed).unwrap() == items);
    }
}
