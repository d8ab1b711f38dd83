//! Checks that a standby still has its files. A takeover reads none of them, and the next scrub may be days away.

use hedgerow_volume::Error;
use hedgerow_volume::scan::Scan;

use crate::error::StorageError;
use crate::in_place::InPlace;

/// The entries that one check looks at. Transfers and takeovers wait for it.
const CHECKED_ENTRIES: usize = 1024;

impl InPlace<'_> {
    /// Call it when the node knows the newest state here. `state` names the state folder.
    pub(crate) fn on_standby(&mut self, state: &str) {
        self.own.state = Some(state.to_owned());
        let replaced = std::mem::take(&mut self.own.replaced);
        self.report_given_up(replaced);
    }

    /// Each call looks at the next entries of a private folder.
    pub(crate) fn check_files(&mut self) -> Result<(), StorageError> {
        if !self.site.has_volume() && self.own.open.is_some() {
            self.close_volume();
            let lost = std::mem::take(&mut self.own.closed_with);
            self.report_dropped(lost);
        }
        if self.kept_ids()?.is_empty() {
            return Ok(());
        }
        if self.site.is_live() {
            // A volume whose private folder was removed counts as live too.
            return if self.lacks_folder()? { self.catch_up() } else { Ok(()) };
        }
        let from = std::mem::take(&mut self.own.next_checked);
        match self.volume()?.check_entries(from, CHECKED_ENTRIES) {
            Ok(next) => self.own.next_checked = next,
            Err(error @ Error::Damaged(_)) => {
                tracing::warn!(instance = %self.site.instance, %error, "its copy is scanned");
                self.rescan_private(&Scan::default())?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}
