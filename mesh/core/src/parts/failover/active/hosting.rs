//! Describes an instance of this board to the `copies` part, which captures its states and sends them to other boards.

use super::proof::Proof;
use super::{Failover, Notice, Run};
use crate::service::order::Instance;
use crate::state::hosting::Hosting;

impl Failover {
    /// Tells the `copies` part what to capture, which boards get it, and which boards must confirm it.
    pub(in crate::parts::failover) fn notify_copies(&mut self, instance: &Instance) {
        let proven = self.assignments.get(instance).filter(|active| active.proof == Proof::Settled);
        let Some(assignment) = proven else { return };
        let row = &assignment.row;

        // Both boards must confirm from the moment when both hold everything, even while the switch is still
        // being persisted: otherwise an acknowledged write might be on the former standby alone. If that
        // standby was not ready, nothing is acknowledged before the switch is durable: after a power cut,
        // nothing would show that there were acknowledged writes.
        let recording = row.ready && assignment.is_recording_switch(row.revision);
        let switches = assignment.is_switching() || recording;
        let required = if switches {
            row.standby.into_iter().chain(row.fill).collect()
        } else {
            row.standby.filter(|_| row.ready).into_iter().collect()
        };

        let offers_base = assignment.data.only_base_state_left
            || assignment.cannot_begin()
            || assignment.is_stopped()
            || assignment.handover.is_some();
        let is_base_complete = assignment.has_base_only() && !assignment.base_lacks_tail();
        // A trial is not captured, so that no board gets a state with a half-finished migration.
        let runs = assignment.run == Run::Running && !assignment.trial.is_pending();

        let hosting = Hosting {
            epoch: row.epoch,
            spec: row.spec,
            base: (offers_base && is_base_complete).then_some(row.base),
            targets: row.targets().collect(),
            successor: row.fill.filter(|_| row.ready && !switches),
            required,
            restoring: assignment.data.restoring.map(|(at, _)| at),
            runs: runs || assignment.rests(),
            rests: assignment.rests(),
            began_is_durable: assignment.data.began == assignment.durable.began,
            resumed: assignment.data.resumed,
            log: assignment.hosted_log(),
        };
        self.notices.push(Notice::Hosting(instance.clone(), hosting));
    }
}
