//! Restarts on the active's own board.
//!
//! An operator can ask the active for one. The row of the placement table stays as it is, so that needs no master.
//!
//! For a new order, the runtime may freeze the processes that it can use again, and report an end. To the node they are
//! dead: they write nothing, and only the next `Start` lets them continue. See `docs/design/partial-restarts.md`.

use super::Run;
use super::trial::Trial;
use crate::base::id::{Digest16, Epoch};
use crate::base::machine::Time;
use crate::interface::io::Found;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::service::order::Instance;
use crate::state::specs::SpecHash;

impl Found {
    /// The `spec` of an instance that has stopped some of its processes for the next version. It must restart as a whole.
    #[doc(hidden)]
    pub const BETWEEN_VERSIONS: Digest16 = Digest16([0; 16]);
}

impl Failover {
    /// Asks an instance to end, and starts it again. That is no failure, so it never moves the instance.
    ///
    /// # Errors
    /// The instance is not to run here, or a move or a trial decides about its end.
    pub(crate) fn restart(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) -> Result<(), CommandError> {
        let name = || instance.to_string();
        let here = self.assignments.get_mut(instance).filter(|_| !self.is_closed);
        let it = here.ok_or_else(|| CommandError::NotRunningNow(name()))?;
        if it.row.retiring {
            return Err(CommandError::Stopped(name()));
        }
        if !it.should_run() || it.is_moving() || it.trial.is_pending() {
            let why =
                format!("`{instance}` is being moved or updated: wait until that has finished");
            return Err(CommandError::Refused(why));
        }
        it.forget_failures();
        match it.run {
            Run::Starting | Run::Running => {
                it.learnt = ctx.now;
                self.ask_to_end(ctx, instance);
            }
            Run::Idle | Run::Waiting(_) => self.start_if_allowed(ctx, instance),
            Run::Stopping => {}
        }
        Ok(())
    }

    /// If an instance is being stopped only to start again here by another order: that order, and whether a trial may be due.
    pub(crate) fn next_order(&self, instance: &Instance) -> Option<(SpecHash, bool)> {
        self.lease_until_next_start(instance)?;
        let it = self.assignments.get(instance)?;
        let is_replaced = ![SpecHash::default(), it.row.spec].contains(&it.workload.started_by);
        let is_tried = matches!(it.trial, Trial::Due(_));
        let is_next = it.run == Run::Stopping && is_replaced && !it.trial.is_pending();
        is_next.then_some((it.row.spec, is_tried))
    }

    /// The epoch and the end of the lease, as long as the instance is to start again here under the epoch of its last run.
    pub(crate) fn lease_until_next_start(&self, instance: &Instance) -> Option<(Epoch, Time)> {
        let it = self.assignments.get(instance).filter(|_| !self.is_closed)?;
        let stays = it.workload.epoch == it.row.epoch && it.should_run() && !it.is_moving();
        stays.then(|| (it.row.epoch, it.lease.until()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::promises::Preset;
    use crate::interface::io::{Effect, Exit, Report};
    use crate::parts::call_context::samples::{TestBoard, at};
    use crate::service::order::samples::run;
    use crate::state::table::Row;
    use crate::state::table::samples::row;

    fn running(retiring: bool) -> (TestBoard, Failover, Row) {
        let mut board = TestBoard::new();
        let (standby, spec) = (board.peer(1), board.specs.put(run(1)).unwrap());
        let row = Row { spec, retiring, ..row("kv", board.ctx(0).me.id(), Some(standby)) };
        board.set_table(1, vec![row.clone()]);
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.on_table(&mut board.ctx(0));
        let it = failover.assignments.get_mut(&row.instance()).unwrap();
        (it.run, it.workload.epoch) = (Run::Running, row.epoch);
        board.effects();
        (board, failover, row)
    }

    #[test]
    fn a_restart_is_graceful_and_no_failure() {
        let (mut board, mut failover, row) = running(false);
        let instance = row.instance();
        failover.restart(&mut board.ctx(1), &instance).unwrap();
        assert!(matches!(board.effects()[..], [Effect::Stop { kill: false, .. }]));
        let ended = Report::Ended { epoch: row.epoch, exit: Exit::Stopped };
        failover.on_report(&mut board.ctx(2), &instance, ended);
        assert_eq!(failover.assignments[&instance].run, Run::Idle, "a failure would wait");
    }

    #[test]
    fn a_restart_does_not_start_what_is_stopped() {
        let (mut board, mut failover, row) = running(true);
        let refused = failover.restart(&mut board.ctx(1), &row.instance()).unwrap_err();
        assert_eq!(refused.code(), "stopped");
        assert!(board.effects().is_empty());
    }
}
