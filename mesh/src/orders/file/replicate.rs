//! The key `replicate` of a service file: how the state gets to the standby.

use std::ops::Range;

use hedgerow_core::service::spec::{Commit, Engine, Fsync, Replicate};
use serde::Deserialize;

use super::{File, Isolation, Keep, Millis};

pub(in crate::orders) const LOG_COVERS_VOLUMES: &str = "the write log covers volumes, but no memory and no disk of a container: remove `keep`, or the write log";

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, expecting = "keys such as `every` and `commit`")]
pub(super) struct ReplicateTable {
    pub(super) every: Option<Millis>,
    #[serde(default)]
    commit: CommitWord,
    commit_timeout: Option<Millis>,
    #[serde(default)]
    engine: EngineWord,
    fsync: Option<FsyncWord>,
    #[serde(default)]
    copies: CopyCount,
}

/// The number of boards that have the data.
#[derive(Deserialize, Debug, Default, Clone, Copy, PartialEq, Eq)]
#[serde(try_from = "i64")]
enum CopyCount {
    #[default]
    Two,
    Three,
}

impl TryFrom<i64> for CopyCount {
    type Error = &'static str;

    fn try_from(count: i64) -> Result<Self, Self::Error> {
        match count {
            2 => Ok(Self::Two),
            3 => Ok(Self::Three),
            1 => Err(
                "for a service without a standby, use the key `spare = 0`: only 2 or 3 is allowed",
            ),
            _ => Err("only 2 or 3 is allowed"),
        }
    }
}

#[derive(Deserialize, Debug, Default, Clone, Copy)]
#[serde(rename_all = "kebab-case")]
enum EngineWord {
    #[default]
    Auto,
    Folder,
    Snapshots,
    Log,
}

#[derive(Deserialize, Debug, Clone, Copy)]
#[serde(rename_all = "kebab-case")]
enum FsyncWord {
    Standby,
    Strict,
    Local,
}

#[derive(Deserialize, Debug, Default)]
#[serde(rename_all = "kebab-case")]
enum CommitWord {
    #[default]
    Async,
    Standby,
}

impl ReplicateTable {
    pub(super) fn copies(&self) -> Replicate {
        Replicate {
            every_ms: self.every.as_ref().map_or(1_000, |time| time.0),
            commit: match self.commit {
                CommitWord::Standby => Commit::Standby,
                CommitWord::Async => Commit::Async,
            },
            commit_timeout_ms: self.commit_timeout.as_ref().map_or(0, |time| time.0),
        }
    }

    pub(super) fn has_third_copy(&self) -> bool {
        self.copies == CopyCount::Three
    }

    /// The log is mounted over an ordinary folder.
    pub(super) fn engine(&self) -> Engine {
        match self.engine {
            EngineWord::Auto if self.fsync.is_none() => Engine::Auto,
            EngineWord::Auto | EngineWord::Folder | EngineWord::Log => Engine::Folder,
            EngineWord::Snapshots => Engine::Snapshots,
        }
    }
}

/// What an fsync waits for. None: the service has no write log.
pub(super) fn log(file: &File) -> Option<Fsync> {
    let table = file.replicate.as_ref()?.get_ref();
    let can_wait =
        matches!((&file.on_isolation, &table.commit), (Isolation::Fence, CommitWord::Async));
    match (table.fsync, table.engine) {
        (Some(FsyncWord::Standby), _) => Some(Fsync::Standby),
        (Some(FsyncWord::Strict), _) => Some(Fsync::Strict),
        (None, EngineWord::Log) if can_wait => Some(Fsync::Standby),
        (Some(FsyncWord::Local), _) | (None, EngineWord::Log) => Some(Fsync::Local),
        (None, _) => None,
    }
}

/// Finds a key that conflicts with the write log. Returns its position and the error message.
pub(super) fn wrong(file: &File) -> Option<(Range<usize>, String)> {
    let (fsync, table) = log(file).zip(file.replicate.as_ref())?;
    let message = if matches!(table.get_ref().engine, EngineWord::Folder | EngineWord::Snapshots) {
        "`fsync` needs the write log: remove `engine`, or set it to \"log\""
    } else if file.keep != Keep::default() {
        LOG_COVERS_VOLUMES
    } else if fsync != Fsync::Local && matches!(file.on_isolation, Isolation::KeepRunning) {
        "a service with `keep-running` may run twice, so no standby can promise its fsyncs: set `fsync` to \"local\""
    } else {
        return None;
    };
    Some((table.span(), message.to_owned()))
}
