//! What the data folder shows about the services of this board, even while no agent runs.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use hedgerow_copies::kept::emptied;
use hedgerow_copies::layout::LogFolder;
use hedgerow_copies::offline::{self, Stored, Unreadable};
use hedgerow_copies::{folder, legacy};
use hedgerow_replication::CkptId;
use hedgerow_replication::log::segments;
use hedgerow_shim::run_folder;
use hedgerow_sys::places::service_folder;
use hedgerow_volume::volume::Offline;

use crate::board::home::{Home, LIVE, RUN, SERVICES};

impl Home {
    /// When the newest state of a service came into this board's store.
    pub fn newest_state(&self, service: &str) -> Option<SystemTime> {
        offline::newest_at(&self.store_of(service))
    }

    /// The states that this board has of a service. None: it has no store for it.
    #[doc(hidden)]
    pub fn stored_states(&self, service: &str) -> Result<Option<Stored>, Unreadable> {
        Stored::open(&self.store_of(service), &service_folder(self.path(), service))
    }

    /// The folder with the states of a service that have manifests.
    #[doc(hidden)]
    pub fn manifests_of(&self, service: &str) -> PathBuf {
        offline::manifests_folder(&self.store_of(service))
    }

    /// The states in place that this board has of a service.
    #[doc(hidden)]
    pub fn volume_of(&self, service: &str) -> hedgerow_volume::Result<Option<Offline>> {
        offline::open_volume(&self.store_of(service), &service_folder(self.path(), service))
    }

    /// Whether this board has written the log of a service since it last received one.
    #[doc(hidden)]
    pub fn writes_log(&self, service: &str) -> bool {
        let log = LogFolder::in_store(&self.store_of(service));
        let changed = |folder: PathBuf| fs::metadata(folder).and_then(|it| it.modified()).ok();
        let has_received = segments(&log.inbox()).is_ok_and(|all| !all.is_empty());
        changed(log.segments()) > changed(log.inbox()).filter(|_| has_received)
    }

    /// The folder with the write log that this board has after a state of a service, as its active or as its standby.
    #[doc(hidden)]
    pub fn write_log_behind(&self, service: &str, state: CkptId) -> Option<PathBuf> {
        let log = LogFolder::in_store(&self.store_of(service));
        let has_changes = |folder: &PathBuf| {
            segments(folder)
                .is_ok_and(|all| all.iter().any(|(id, bytes)| *id == state && *bytes > 0))
        };
        [log.segments(), log.inbox()].into_iter().find(has_changes)
    }

    /// What is wrong with the state folder of a service on this board, for its operator: its disk is missing, or it
    /// is empty while the service writes beside it.
    pub fn fault_of_state(&self, service: &str) -> Option<String> {
        let log = LogFolder::in_store(&self.store_of(service));
        folder::fault(&service_folder(self.path(), service), log)
    }

    /// A link to another disk that a service here does not use, for its operator.
    pub(crate) fn unused_link(&self, service: &str) -> Option<String> {
        folder::unused_link(&service_folder(self.path(), service))
    }

    /// The containers of a service here that need long for their first health check, for its operator.
    #[cfg(feature = "containers")]
    pub(crate) fn late_containers(&self, service: &str) -> Vec<String> {
        hedgerow_containers::reports::Reports::of(&service_folder(self.path(), service)).late()
    }

    /// How this board holds the state of a service, for its operator.
    pub fn engine_of_state(&self, service: &str) -> Option<String> {
        folder::describe(&service_folder(self.path(), service)).map(str::to_owned)
    }

    /// Releases what this board holds outside of this folder, so that the folder can be removed: mounted state folders,
    /// the folder with the sockets of services, and the firewall rules for containers. Call it when the board has ended
    /// permanently. Returns false, and does nothing, while a service still runs.
    pub fn release(&self) -> bool {
        let run = self.path().join(RUN);
        if run_folder::is_used(&run) || run_folder::is_used(&run.join(LIVE)) {
            return false;
        }
        legacy::unmount_all(&self.path().join(SERVICES));
        run_folder::remove(&run.join(LIVE));
        #[cfg(feature = "containers")]
        super::firewall::remove(self.path());
        true
    }

    /// What happened if a service has lost most of its files, and what its operator can do. `runs_here`: this board
    /// runs it.
    pub fn emptied_state(&self, service: &str, runs_here: bool) -> Option<String> {
        emptied::describe(&self.store_of(service), service, runs_here)
    }
}
