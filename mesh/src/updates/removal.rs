//! The steps of a release that [removes its package](hedgerow_updates::Release::is_removal).

use hedgerow_updates::steps::Slots;
use hedgerow_updates::{Kind, Step};

use super::tasks::{Job, StepError};

impl Job<'_> {
    /// A service that runs everywhere ends by itself with the trial. Files go last, because that cannot be rolled back.
    pub(super) fn remove(&self, step: Step) -> Result<(), StepError> {
        // On a board that never had the package, a service of this name came from elsewhere.
        let Some(old) = &self.old else { return Ok(()) };
        let slots = Slots::of(&self.board.home, &old.release);
        let is_ordered = old.release.kind == Kind::Service && !self.is_overtaken;
        match step {
            Step::Trial if is_ordered => self.remove_service(),
            Step::Commit => Ok(slots.erase().map(|()| self.tell_application(0, &slots, false))?),
            Step::Rollback if is_ordered => {
                // The error is only logged: a rollback that never ends would block the next release.
                if let Err(why) = self.run_service(slots.path(old.slot).join(&old.release.path)) {
                    tracing::error!("update: {} was not removed, but: {why}", old.release.name);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
