//! Checks that a standby still has its files. A takeover reads none of them, and the next scrub may be days away.

use hedgerow_volume::Error;
use hedgerow_volume::scan::Scan;

use crate::store_worker::{StoreWorker, StoreWorkerError};

/// The entries that one check looks at. Transfers and takeovers wait for it.
const CHECKED_ENTRIES: usize = 1024;

impl StoreWorker {
    /// Call it before a fetch. Only the copy of a board that cannot take over may give up its space.
    pub fn set_ready(&mut self, is_ready: bool) {
        self.in_place.is_not_ready = !is_ready;
    }

    /// Call it when the node knows the newest state here. `state` names the state folder.
    pub(crate) fn on_standby(&mut self, state: &str) {
        self.in_place.state = Some(state.to_owned());
        let replaced = std::mem::take(&mut self.in_place.replaced);
        self.report_given_up(replaced);
    }

    /// Reports the states whose files another program has removed or changed. `state` names the state folder.
    pub fn check_standby(&mut self, state: &str) {
        self.on_standby(state);
        if let Err(error) = self.check_files() {
            tracing::warn!(instance = %self.instance, %error, "the files of its copy cannot be checked");
        }
    }

    /// Each call looks at the next entries of a private folder.
    pub(super) fn check_files(&mut self) -> Result<(), StoreWorkerError> {
        if !self.has_volume() && self.in_place.open.is_some() {
            self.close_volume();
            let lost = std::mem::take(&mut self.in_place.closed_with);
            self.report_dropped(lost);
        }
        if self.kept_ids()?.is_empty() {
            return Ok(());
        }
        if self.is_live() {
            // A volume whose private folder was removed counts as live too.
            return if self.lacks_folder()? { self.catch_up() } else { Ok(()) };
        }
        let from = std::mem::take(&mut self.in_place.next_checked);
        match self.volume()?.check_entries(from, CHECKED_ENTRIES) {
            Ok(next) => self.in_place.next_checked = next,
            Err(error @ Error::Damaged(_)) => {
                tracing::warn!(instance = %self.instance, %error, "its copy is scanned");
                self.rescan_private(&Scan::default())?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}
