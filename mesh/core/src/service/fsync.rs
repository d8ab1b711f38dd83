//! What an fsync of a service with the write log waits for. See `docs/design/fsync.md`.

use serde::{Deserialize, Serialize};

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
    /// The word for users.
    pub(crate) fn name(self, is_ready: bool) -> &'static str {
        match self {
            Self::ByTheRow if is_ready => "protected",
            Self::ByTheRow | Self::Alone => "unprotected",
            Self::Waiting => "waiting",
            Self::Local => "local",
            Self::Off => "off",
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
