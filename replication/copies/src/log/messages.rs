//! The messages on a stream for the write log. They have the frames of [`crate::messages`].
//!
//! ```text
//! active                            target
//!   Hello{instance, epoch} ──▶                   a target that refuses closes the stream
//!                          ◀── Receipt           at once, after each write or sync, and as credit for bytes that it has read
//!   Records{at, bytes}, the bytes ──▶            from the position of the newest receipt on
//!   Records{bytes: 0} ──▶                        asks for the sync that the target has delayed
//!   Records{wants_link} ──▶                      asks for a direct link
//!                          ◀── Receipt{offer}    while the target listens for it
//! ```

use std::net::IpAddr;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::service::order::Instance;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Position, RECORD_BYTES_MAX};
use serde::{Deserialize, Serialize};

use crate::messages::link::Offer;

/// This many bytes of records are read for one message. The last record may go beyond that.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// The maximum number of bytes of records in one message, before and after compression.
pub(super) const BATCH_BYTES_MAX: usize = BATCH_BYTES + RECORD_BYTES_MAX;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) instance: Instance,
    pub(super) epoch: Epoch,
}

/// Complete records of one segment follow.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Records {
    pub(super) at: Position,
    /// The length of what follows.
    pub(super) bytes: u32,
    /// Whether that is compressed with zstd.
    pub(super) is_packed: bool,
    /// Whether that is a [delta](super::deltas) instead. Only a target that has named a base gets one.
    pub(super) is_delta: bool,
    /// Whether no fsync needs these records yet. Only a target that has sent [`Receipt::written`] is told so.
    pub(super) may_delay_sync: bool,
    /// Asks for an [`Offer`] at this address of the target.
    pub(super) wants_link: Option<IpAddr>,
}

impl Records {
    /// Asks a target to sync what it has written.
    pub(super) fn sync_request() -> Self {
        Self::default()
    }

    pub(super) fn link_request(ip: IpAddr) -> Self {
        Self { may_delay_sync: true, wants_link: Some(ip), ..Self::default() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The target can reproduce the folder up to here, also after a power cut. None: it has no state of this epoch yet.
    pub(super) synced: Option<Position>,
    /// The bytes that the target has read since the hello.
    pub(super) consumed: u64,
    /// A state against whose files the target can decode deltas.
    pub(super) base: Option<CkptId>,
    /// The end of the log with the records that are not synced yet. None from a release that syncs each message.
    pub(super) written: Option<Position>,
    pub(super) offer: Option<Offer>,
}
