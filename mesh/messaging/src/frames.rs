//! The binary form of records in files, and of the messages of a watch stream. Only this file names bincode.
//!
//! ```text
//! file  = frame*
//! frame = offset u32 | length u32 | !(offset ^ length) | body | first 8 bytes of BLAKE3(all before)
//! ```
//!
//! The head of a frame can be checked by itself. So a reader can tell a torn last frame from damage in earlier ones.

use bincode::config::standard;
use serde::Serialize;
use serde::de::DeserializeOwned;

const HEAD_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 8;
/// The most memory that one record of a file may ask for. All maps fit.
const RECORD_BYTES_MAX: usize = 1 << 30;
/// The longest message of a stream.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// A record as the frame at this offset of its file.
pub fn encode(offset: u64, record: &impl Serialize) -> Vec<u8> {
    let body = encode_message(record);
    let (offset, length) = (offset as u32, body.len() as u32);
    let head = [offset, length, !(offset ^ length)].map(u32::to_le_bytes);
    let mut frame = [head.as_flattened(), &body].concat();
    frame.extend(checksum(&frame));
    frame
}

/// The record at this offset, and the offset behind it. None: no intact frame begins there.
pub fn decode<T: DeserializeOwned>(file: &[u8], offset: usize) -> Option<(T, usize)> {
    let body = body_at(file, offset)?;
    let config = standard().with_limit::<RECORD_BYTES_MAX>();
    let (record, _) = bincode::serde::decode_from_slice(body, config).ok()?;
    Some((record, offset + HEAD_BYTES + body.len() + CHECKSUM_BYTES))
}

/// Whether the bytes from this offset on can be a single frame that a power cut has torn.
pub(crate) fn may_be_torn(file: &[u8], offset: usize) -> bool {
    let claimed_end = end_of_body(file, offset).map(|end| end.saturating_add(CHECKSUM_BYTES));
    let has_later_head = (offset + 1..file.len()).any(|at| end_of_body(file, at).is_some());
    claimed_end.map_or(!has_later_head, |end| end >= file.len())
}

pub fn encode_message(message: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(message, standard()).expect("it has only numbers, text and lists")
}

pub fn decode_message<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    // The decoder counts each number with its size in memory.
    let config = standard().with_limit::<{ 8 * MESSAGE_BYTES_MAX }>();
    bincode::serde::decode_from_slice(bytes, config).ok().map(|(message, _)| message)
}

fn body_at(file: &[u8], offset: usize) -> Option<&[u8]> {
    let (covered, rest) = file.split_at_checked(end_of_body(file, offset)?)?;
    let covered = &covered[offset..];
    rest.starts_with(&checksum(covered)).then(|| &covered[HEAD_BYTES..])
}

/// None: no intact head is at this offset.
fn end_of_body(file: &[u8], offset: usize) -> Option<usize> {
    let head = file.get(offset..)?.as_chunks().0.first_chunk()?;
    let [own_offset, length, check] = head.map(u32::from_le_bytes);
    let is_intact = own_offset == offset as u32 && check == !(own_offset ^ length);
    (offset + HEAD_BYTES).checked_add(length as usize).filter(|_| is_intact)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a hash is longer")
}
