//! What an fsync of a service with the write log waits for. See `docs/design/fsync.md`.

use serde::{Deserialize, Serialize};

use crate::interface::views::FsyncState;

/// When an fsync of a service with the write log returns. An fsync always waits for the disk of its own board.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Fsync {
    /// When the ready standby has the data. While no board could take over, the fsync waits for no other board.
    Standby,
    /// When another board has the data, however long that takes.
    Strict,
    /// Without a wait for another board. A takeover may lose the data.
    Local,
}

/// The fsync status of an instance. The active announces it to all members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FsyncStatus {
    /// Synced data is on the standby if the row of the placement table marks the standby as ready.
    ByTheRow,
    /// The standby may lack synced data, even if the row marks it as ready: the instance is on trial, or the standby
    /// has not caught up yet.
    Alone,
    /// Fsyncs wait for another board, or for the disk of their own board.
    Waiting,
    /// Fsyncs never wait for another board.
    Local,
    /// The board of the instance cannot intercept fsyncs.
    Off,
}

impl FsyncStatus {
    /// The state that users see.
    pub(crate) fn state(self, is_ready: bool) -> FsyncState {
        match self {
            Self::ByTheRow if is_ready => FsyncState::Protected,
            Self::ByTheRow | Self::Alone => FsyncState::Unprotected,
            Self::Waiting => FsyncState::Waiting,
            Self::Local => FsyncState::Local,
            Self::Off => FsyncState::Off,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;
    use crate::service::order::ServingLater;

    #[test]
    fn the_status_survives_the_empty_fields_before_it() {
        let later = ServingLater { fsync: Some(FsyncStatus::Waiting), ..ServingLater::default() };
        assert_eq!(codec::decode::<ServingLater>(&codec::encode(&later).unwrap()).unwrap(), later);
    }
}
