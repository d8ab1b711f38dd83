//! The [frames](hedgerow_volume::frame) of a state in place, within the limits of this protocol.

use hedgerow_volume::frame::{self, CHUNKS_MAX, PLAIN_BYTES_MAX};
pub(crate) use hedgerow_volume::frame::{ITEMS_MAX, PACKED_BYTES_MAX, from_edit, pack, to_edits};
use hedgerow_volume::tree::PAGE_BYTES_MAX;

use super::{PAGES_MAX, SLOTS_MAX, WireError};

// The answer to each request fits into one frame.
const _: () = assert!(SLOTS_MAX <= CHUNKS_MAX);
const _: () = assert!(PAGES_MAX * (4 + PAGE_BYTES_MAX) <= PLAIN_BYTES_MAX);

pub(crate) fn unpack(bytes: &[u8]) -> Result<Vec<Vec<u8>>, WireError> {
    frame::unpack(bytes)
        .ok_or_else(|| WireError::Garbled("a frame that cannot be unpacked".to_owned()))
}

/// Appends deltas to the plain items of a frame, and then their count as a u32 LE.
pub(crate) fn append_deltas(items: &mut Vec<Vec<u8>>, deltas: Vec<Vec<u8>>) {
    let count = deltas.len() as u32;
    items.extend(deltas);
    items.push(count.to_le_bytes().to_vec());
}

/// The reverse of [`append_deltas`].
pub(crate) fn take_deltas(items: &mut Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, WireError> {
    let count = items.pop().and_then(|item| item.try_into().ok()).map(u32::from_le_bytes);
    match count.map(|count| count as usize) {
        Some(count) if count <= items.len().min(DELTAS_MAX) => {
            Ok(items.split_off(items.len() - count))
        }
        _ => Err(WireError::Garbled("a frame with a wrong count of deltas".to_owned())),
    }
}

/// The most deltas in a frame.
pub(crate) const DELTAS_MAX: usize = SLOTS_MAX;
