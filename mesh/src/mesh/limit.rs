//! The limits of what an application gives to its board.

use std::fmt;

use hedgerow_messaging::{exact, maps};
use hedgerow_network::publish::named::CALL_BYTES_MAX;
use serde::Serialize;

use super::MeshError;

/// The limit that a call has met; see [`MeshError::Limit`]. Values count with the length of their JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Limit {
    /// A request or a response has 256 KiB.
    CallBytes,
    /// A board takes 512 streams at once, or about 8,000 small calls. 128 streams can wait for one listener.
    Inbound,
    /// The metadata of a board has 4 KiB, keys included.
    MetaBytes,
    /// A key of a map has 256 bytes.
    KeyBytes,
    /// A value in a map, or a message in a queue, has 64 KiB.
    ValueBytes,
    /// All maps of a mesh have 256 MiB, or 8 MiB while a board has release 0.4.0. Each entry counts 96 bytes more.
    MapBytes,
    /// A mesh has 4,096 leaderships at once.
    Leaderships,
    /// A board uses 32 queues.
    Queues,
    /// The outbox of a queue has 64 MiB, or its [capacity](super::Queue::set_capacity).
    OutboxBytes,
    /// A transaction has 128 conditions and changes.
    TransactionKeys,
    /// A board has 65,536 watches and lists at once.
    Watches,
    /// Without the largest one, the lists and the watches of prefixes on a board hold 64 MiB: their keys, and unread values.
    WatchBytes,
}

pub(super) const META_BYTES_MAX: usize = 4 << 10;
pub(super) const QUEUES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 63;

impl Limit {
    /// Fails unless the call `fits`.
    pub(super) fn check(self, fits: bool) -> Result<(), MeshError> {
        fits.then_some(()).ok_or(MeshError::Limit(self))
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CallBytes => {
                "a request or a response has at most 256 KiB as JSON: use a stream for more"
            }
            Self::Inbound => "that board has too many open streams and calls: try again later",
            Self::MetaBytes => {
                "the metadata of a board has at most 4 KiB: remove a key, or use a map"
            }
            Self::KeyBytes => "a key has at most 256 bytes: use a shorter one",
            Self::ValueBytes => "a value has at most 64 KiB as JSON: split it, or use a stream",
            Self::MapBytes => "the maps of this mesh are full: remove keys, or let them expire",
            Self::Leaderships => "this mesh has 4,096 leaderships: end one first",
            Self::Queues => {
                "a board uses at most 32 queues: send several kinds of messages through one"
            }
            Self::OutboxBytes => {
                "the outbox is full: start a receiver, or raise the capacity of the queue"
            }
            Self::TransactionKeys => {
                "a transaction has at most 128 conditions and changes: split it"
            }
            Self::Watches => "a board has at most 65,536 watches at once: watch a prefix instead",
            Self::WatchBytes => {
                "the lists and watches of this board hold too much memory: use a longer prefix, or end others"
            }
        })
    }
}

/// The name of a stream, call, map, leadership or queue. It may become the name of a file.
pub(super) fn checked_name(name: &str) -> Result<&str, MeshError> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.:".contains(it);
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.chars().all(is_plain);
    is_valid.then_some(name).ok_or_else(|| MeshError::InvalidName(name.to_owned()))
}

pub(super) fn call_json(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, MeshError> {
    let json = exact::to_json(value).map_err(MeshError::json)?.into_bytes();
    Limit::CallBytes.check(json.len() <= CALL_BYTES_MAX).map(|()| json)
}

pub(super) fn value_json(value: &impl Serialize) -> Result<String, MeshError> {
    let json = exact::to_json(value).map_err(MeshError::json)?;
    Limit::ValueBytes.check(json.len() <= maps::VALUE_BYTES_MAX).map(|()| json)
}
