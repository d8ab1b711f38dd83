//! Reports from the supervisor for the agent. They are files, so that an agent that starts later finds them, too.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use hedgerow_core::service::order::Condition;
use hedgerow_shim::judge::Part;
use serde::{Deserialize, Serialize};

use super::plan::FOLDER;

const ADDRESS: &str = "address";
const WORKS: &str = "works";
const LATE: &str = "late";
const STARTING: &str = "starting";
const FAILING: &str = "failing";
const PARTS: &str = "parts.json";
const FAILURE: &str = "failure.json";

/// Why the supervisor has ended the service. The texts are for users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// A container could not be started.
    #[error("{0}")]
    NotStarted(String),
    /// The memory of a container could not be restored. Another state may work.
    #[error("{0}")]
    NotRestored(String),
    /// A container exits repeatedly, and the service needs that container.
    #[error("{0}")]
    Ended(String),
    /// A container fails its health check, also after a restart, and no other one works.
    #[error("{0}")]
    Unhealthy(String),
}

/// The reports about one run of a service. A failure to write them does not stop the service.
#[derive(Clone, Debug)]
pub struct Reports(PathBuf);

impl Reports {
    /// The reports in the folder of a service.
    pub fn of(service: &Path) -> Self {
        Self(service.join(FOLDER))
    }

    /// The address at which the board reaches the ports of the first container.
    pub fn address(&self) -> Option<Ipv4Addr> {
        fs::read_to_string(self.0.join(ADDRESS)).ok()?.parse().ok()
    }

    /// Whether each container is healthy or has exited with code 0.
    pub fn works(&self) -> bool {
        self.0.join(WORKS).exists()
    }

    /// What the supervisor has [observed](super::signs) of each container. None: nothing yet.
    pub fn parts(&self) -> Option<Vec<Part>> {
        serde_json::from_slice(&fs::read(self.0.join(PARTS)).ok()?).ok()
    }

    /// Whether the containers still start, and which of them fail.
    pub fn condition(&self) -> Condition {
        // `STARTING` is read before `FAILING`, so that a failed start never looks successful.
        let is_starting = self.0.join(STARTING).exists();
        Condition::new(is_starting, &fs::read_to_string(self.0.join(FAILING)).unwrap_or_default())
    }

    /// A message for each container that is slow to pass its first health check.
    pub fn late(&self) -> Vec<String> {
        let files = fs::read_dir(self.0.join(LATE)).into_iter().flatten().flatten();
        files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect()
    }

    /// Why the supervisor has failed, if it has.
    pub fn failure(&self) -> Option<Failure> {
        serde_json::from_slice(&fs::read(self.0.join(FAILURE)).ok()?).ok()
    }

    pub(super) fn report_address(&self, ip: Ipv4Addr) {
        let _ = fs::write(self.0.join(ADDRESS), ip.to_string());
    }

    /// The agent creates this file, and the supervisor removes it. A removal also works on a full disk.
    pub(super) fn report_starting(&self, is_starting: bool) {
        let path = self.0.join(STARTING);
        let _ = if is_starting { fs::write(path, "") } else { fs::remove_file(path) };
    }

    /// Empty: no container fails.
    pub(super) fn report_failing(&self, text: &str) {
        let (path, next) = (self.0.join(FAILING), self.0.join(FAILING).with_extension("next"));
        let _ = match text {
            "" => fs::remove_file(path),
            _ => fs::write(&next, text).and_then(|()| fs::rename(next, path)),
        };
    }

    /// If the disk is full, the old report is removed: it must not hide a crash.
    pub(super) fn report_parts(&self, parts: &[Part]) -> std::io::Result<()> {
        let (path, next) = (self.0.join(PARTS), self.0.join(PARTS).with_extension("next"));
        let written = fs::write(&next, serde_json::to_vec(parts)?);
        written.and_then(|()| fs::rename(next, &path)).inspect_err(|_| drop(fs::remove_file(&path)))
    }

    /// The signs of an earlier version must not let the next one pass its trial.
    pub(super) fn forget_parts(&self) -> std::io::Result<()> {
        match fs::remove_file(self.0.join(PARTS)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub(super) fn report_works(&self, works: bool) {
        let path = self.0.join(WORKS);
        let _ = if works { fs::write(path, "") } else { fs::remove_file(path) };
    }

    /// None: the container is not late.
    pub(super) fn report_late(&self, container: &str, why: Option<&str>) {
        let (folder, file) = (self.0.join(LATE), self.0.join(LATE).join(container));
        let _ = match why {
            Some(why) => fs::create_dir_all(folder).and_then(|()| fs::write(file, why)),
            None => fs::remove_file(file),
        };
    }

    pub(super) fn report_failure(&self, failure: &Failure) {
        let _ = fs::write(self.0.join(FAILURE), serde_json::json!(failure).to_string());
    }
}

// Old name, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::Reports as News;
