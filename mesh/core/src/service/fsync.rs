//! What an fsync of a service with the write log waits for. See `docs/design/fsync.md`.

use serde::{Deserialize, Serialize};

use crate::interface::views::FsyncState;

/// When an fsync of a service with the write log is answered. It always waits for the disk of its own board.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Fsync {
    /// When the ready standby has it. While no board could take over, it waits for none.
    Standby,
    /// When another board has it, however long that takes.
    Strict,
    /// At once. A takeover may lose it.
    Local,
}

/// How the fsyncs of an instance do. Its active tells this to all members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FsyncStatus {
    /// They are on the standby if the row says that it is ready.
    ByTheRow,
    /// The standby may lack some, whatever the row says: the instance is on trial, or the standby has not caught up yet.
    Alone,
    /// They wait for another board.
    Waiting,
    /// They never wait for another board.
    Local,
    /// The board of the instance cannot see them.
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
