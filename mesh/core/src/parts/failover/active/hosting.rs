//! Describes an instance of this board to the `copies` part, which captures its states and sends them to other boards.

use super::proof::Proof;
use super::{Assignment, Failover, Notice, Run};
use crate::base::id::NodeId;
use crate::service::order::Instance;
use crate::state::hosting::Hosting;

impl Failover {
    /// Tells the `copies` part what to capture, which boards get it, and which boards must confirm it.
    pub(in crate::parts::failover) fn notify_copies(&mut self, instance: &Instance) {
        let proven = self.assignments.get(instance).filter(|active| active.proof == Proof::Settled);
        let Some(assignment) = proven else { return };
        self.notices.push(Notice::Hosting(instance.clone(), assignment.hosting()));
    }
}

impl Assignment {
    fn hosting(&self) -> Hosting {
        let row = &self.row;
        // A trial is not captured, so that no board gets a state with a half-finished migration.
        let runs = self.run == Run::Running && !self.trial.is_pending();

        Hosting {
            epoch: row.epoch,
            spec: row.spec,
            base: self.offers_base().then_some(row.base),
            targets: row.targets().collect(),
            successor: row.fill.filter(|_| row.ready && !self.needs_both_standbys()),
            required: self.required_boards(),
            restoring: self.data.restoring.map(|(at, _)| at),
            runs: runs || self.rests(),
            rests: self.rests(),
            began_is_durable: self.data.began == self.durable.began,
            resumed: self.data.resumed,
            log: self.hosted_log(),
        }
    }

    /// The boards that must hold a state before a commit in it is answered.
    fn required_boards(&self) -> Vec<NodeId> {
        let row = &self.row;
        if self.needs_both_standbys() {
            row.standby.into_iter().chain(row.fill).collect()
        } else {
            row.standby.filter(|_| row.ready).into_iter().collect()
        }
    }

    /// Whether the future standby (`Row::fill`) is replacing the standby, so that both must confirm (rule
    /// `both-while-switching`).
    ///
    /// That holds from the moment when both have everything, even while the switch is still being persisted: otherwise
    /// an acknowledged write might be on the former standby alone. If that standby was not ready, nothing is
    /// acknowledged before the switch is durable: after a power cut, nothing would show that there were acknowledged
    /// writes.
    fn needs_both_standbys(&self) -> bool {
        self.is_switching() || (self.row.ready && self.is_recording_switch(self.row.revision))
    }

    /// Whether other boards may get the base: the state with which this epoch was to begin.
    fn offers_base(&self) -> bool {
        let expects_no_newer_state = self.data.only_base_state_left
            || self.cannot_begin()
            || self.is_stopped()
            || self.handover.is_some();
        expects_no_newer_state && self.has_base_only() && !self.base_lacks_tail()
    }
}
