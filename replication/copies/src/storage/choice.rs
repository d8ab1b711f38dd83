//! Decides whether a capture makes a manifest, or a state in place.

use std::time::{Duration, Instant};

use hedgerow_files::wire::Control;

use crate::error::{CaptureFailure, FreezeError};
use crate::scans::Freezer;
use crate::storage::Storage;

/// A service that starts or ends is without its file server for less than this.
const UNGUARDED_AFTER: Duration = Duration::from_secs(2);

impl Storage {
    /// Whether the next state of the state folder `state` is in place. The volume is then live, and otherwise it is not.
    pub(crate) fn choose_in_place(
        &mut self,
        state: &str,
        server: Option<&Control>,
        freezer: &dyn Freezer,
    ) -> Result<bool, CaptureFailure> {
        let failed = CaptureFailure::FileServer;
        let unguarded_since = self.volume_state.unguarded_since.take();
        let is_live = self.in_place().is_live_at(state)?;

        let is_in_place = match server {
            Some(server) if is_live => server.can_guard().map_err(failed)?,
            Some(server) => {
                let newest = self.stored_states()?.pop().unwrap_or_default();
                let continues = self.in_place().kept_root(newest)?.is_some();
                let is_allowed = continues || (self.is_known_to_all && self.site.may_migrate());
                is_allowed && self.site.can_adopt(state, server).map_err(failed)?
            }
            None => {
                // A single board makes no states while the service runs.
                let Self { has_log, is_known_to_all, .. } = *self;
                let is_allowed =
                    is_live || (has_log && is_known_to_all && self.site.suits_at_rest(state));
                is_allowed && self.is_at_rest(freezer, unguarded_since)?
            }
        };

        if !(is_live && is_in_place) {
            self.in_place().leave_live_folder()?;
        }
        if is_in_place {
            self.manifests.previous = None;
            self.in_place().adopt_state_folder(state)?;
        }
        Ok(is_in_place)
    }

    /// Whether the state folder is in place for an update to a version with the write log. It may never have been
    /// captured, as on a single board. The volume then adopts it. No service may run there without a file server.
    pub(crate) fn choose_for_update(
        &mut self,
        state: &str,
        is_known_to_all: bool,
    ) -> Result<bool, CaptureFailure> {
        let failed = CaptureFailure::FileServer;
        if self.in_place().is_live_at(state)? {
            return Ok(true);
        }

        let adopts = is_known_to_all
            && match self.site.log_folder().control().map_err(failed)? {
                Some(server) => {
                    self.site.may_migrate()
                        && self.site.can_adopt(state, &server).map_err(failed)?
                }
                None => self.site.suits_at_rest(state),
            };

        if adopts {
            self.in_place().leave_live_folder()?;
            self.manifests.previous = None;
            self.in_place().adopt_state_folder(state)?;
        }
        Ok(adopts)
    }

    /// Whether a service without a file server does not run. Leaving the live folder copies all data, so one look at a
    /// running service is not enough.
    fn is_at_rest(
        &mut self,
        freezer: &dyn Freezer,
        since: Option<Instant>,
    ) -> Result<bool, CaptureFailure> {
        let Some(frozen) = freezer.freeze().map_err(CaptureFailure::NotFrozen)? else {
            return Ok(true);
        };
        frozen.thaw();

        self.volume_state.unguarded_since = since.or_else(|| Some(Instant::now()));
        if since.is_some_and(|since| since.elapsed() >= UNGUARDED_AFTER) {
            return Ok(false);
        }
        Err(CaptureFailure::NotFrozen(FreezeError::BeingStarted))
    }
}
