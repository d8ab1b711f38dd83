//! The store's record of an unfinished delta or transfer.

use super::{Disk, StoreError};
use crate::delta::Head;
use crate::hash::{ManifestHash, TransferId};
use crate::transfer::{HEADER_BYTES_MAX, TransferHeader};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Incoming {
    /// How many bytes the transfer may still write. They count against the quota.
    pub(super) reserved_bytes: u64,
    /// The base state of the delta. Garbage collection keeps this state.
    pub(super) from: Option<ManifestHash>,
    pub(super) to: ManifestHash,
}

impl Incoming {
    /// Reads a stored head of either format; `None` if it is incomplete.
    pub(super) fn load(disk: &Disk, path: &str) -> Result<Option<(TransferId, Self)>, StoreError> {
        let bytes = read_head(disk, path)?;
        Ok(match Head::open(&bytes) {
            Ok(head) => Some((head.id(), (&head).into())),
            Err(_) => {
                TransferHeader::open(bytes).ok().map(|header| (header.id(), (&header).into()))
            }
        })
    }
}

impl From<&Head> for Incoming {
    fn from(head: &Head) -> Self {
        Self { reserved_bytes: head.reserved_bytes(), from: head.from, to: head.to }
    }
}

impl From<&TransferHeader> for Incoming {
    fn from(header: &TransferHeader) -> Self {
        Self { reserved_bytes: header.reserved_bytes(), from: header.from, to: header.to }
    }
}

/// The bytes of a stored head. They are empty if the file is missing or too long.
pub(super) fn read_head(disk: &Disk, path: &str) -> Result<Vec<u8>, StoreError> {
    let Some(file) = disk.open_if_there(path)? else { return Ok(Vec::new()) };
    match usize::try_from(file.len_bytes()?) {
        Ok(len) if len <= HEADER_BYTES_MAX => file.read_at(0, len),
        _ => Ok(Vec::new()),
    }
}
