//! Which copies on a board have failed their [drill](crate::service::drill), in an extension of its record.
//!
//! The active announces the cause of a failure, but no board stores that announcement, and the active may be asleep, dead
//! or of an earlier release. Members do store records.

use serde::{Deserialize, Serialize};

use super::record::{ExtensionKind, NodeRecord};
use crate::base::bounded::List;
use crate::base::codec;

/// This leaves space for later fields in the extension.
const COPIES_MAX: usize = 48;

/// Identifies one version of one instance among the copies on a board.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct CopyId([u8; 4]);

impl CopyId {
    /// `order` is the hash of the order, which contains the name of the service.
    pub(crate) fn new(order: &[u8; 32], ordinal: u16) -> Self {
        let [low, high] = ordinal.to_le_bytes();
        Self([order[0] ^ low, order[1] ^ high, order[2], order[3]])
    }
}

/// The copies that did not work in their last drill.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FailedDrills {
    copies: List<CopyId, COPIES_MAX>,
    /// The list lacks space for further failures.
    has_more: bool,
}

impl FailedDrills {
    pub(crate) fn new(copies: impl ExactSizeIterator<Item = CopyId>) -> Self {
        Self { has_more: copies.len() > COPIES_MAX, copies: List::capped(copies) }
    }

    /// Whether the list cannot tell if this copy has failed.
    pub(crate) fn is_unknown(&self, copy: CopyId) -> bool {
        self.has_more && !self.copies.contains(&copy)
    }

    /// If the list is incomplete, each copy counts as failed.
    pub(crate) fn contains(&self, copy: CopyId) -> bool {
        self.has_more || self.copies.contains(&copy)
    }
}

impl NodeRecord {
    /// A board of an earlier release reports none.
    pub(crate) fn failed_drills(&self) -> FailedDrills {
        self.decode_extension(ExtensionKind::FailedDrills).unwrap_or_default()
    }

    pub(super) fn set_failed_drills(&mut self, failed: &FailedDrills) {
        let bytes = codec::encode(failed).ok().filter(|_| *failed != FailedDrills::default());
        self.set_extension(ExtensionKind::FailedDrills, bytes);
    }
}
