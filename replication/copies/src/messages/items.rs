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
