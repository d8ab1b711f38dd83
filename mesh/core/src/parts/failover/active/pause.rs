//! An instance that its shim has paused, because its lease has ended (rule `paused-until-lease`).
//!
//! It stays [`Run::Running`] and keeps its endpoints, so its connections stay open. The next `Extend` continues it, and
//! any `Stop` kills it. Safety does not depend on this file.

use super::{Assignment, Run};
use crate::base::id::Epoch;
use crate::interface::io::{Effect, Event};
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::service::exit::PAUSED;
use crate::service::order::Instance;

impl Failover {
    /// Handles [`Input::CanPause`](crate::interface::io::Input::CanPause). It may overtake the report of the start.
    pub(crate) fn on_can_pause(&mut self, instance: &Instance, kill_bound_ms: u32) {
        if let Some(it) = self.assignments.get_mut(instance) {
            it.workload.can_pause = u128::from(kill_bound_ms) <= self.preset.kill_bound.as_millis();
        }
    }

    /// Handles [`Input::Paused`](crate::interface::io::Input::Paused).
    pub(crate) fn on_pause(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: Instance,
        epoch: Epoch,
        is_paused: bool,
    ) {
        let known = self.assignments.get_mut(&instance);
        let Some(it) = known.filter(|it| it.has_shim() && it.workload.epoch == epoch) else {
            return;
        };
        // A trial would count the pause as a time without a failure.
        let is_kept = it.run != Run::Stopping && it.needs_lease(ctx.now) && !it.trial.is_pending();
        if is_paused && !is_kept {
            it.run = Run::Stopping;
            return ctx.out.push(Effect::Stop { instance, kill: true });
        }
        if is_paused {
            it.redial_grantors(ctx);
        }
        if it.run != Run::Running || it.workload.is_paused == is_paused {
            return;
        }
        // The next claim announces the change.
        (it.workload.is_paused, it.claim_at) = (is_paused, ctx.now);
        let (instance, epoch) = (instance.to_string(), epoch.0);
        ctx.event(match is_paused {
            true => Event::Ended { instance, epoch, why: PAUSED.to_owned() },
            false => Event::Runs { instance, epoch },
        });
    }
}

impl Assignment {
    /// Whether the instance is frozen, and waits for a lease.
    pub(crate) fn is_paused(&self) -> bool {
        self.run == Run::Running && self.workload.is_paused
    }

    /// When the network is back, this board must reach a grantor before the standby reaches a master.
    fn redial_grantors(&self, ctx: &mut CallContext<'_>) {
        let voters = ctx.directory.newest().into_iter().flat_map(|it| it.table.voters.iter());
        for grantor in voters.chain(&self.row.standby) {
            ctx.links.retry_peer_now(grantor, ctx.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::trial::Trial;
    use super::*;
    use crate::base::promises::Preset;
    use crate::parts::call_context::samples::{TestBoard, at};
    use crate::state::table::samples::row;

    /// The effects of two reports of one pause.
    fn pause(change: fn(&mut Assignment)) -> Vec<Effect> {
        let mut board = TestBoard::new();
        let row = row("kv", board.ctx(0).me.id(), None);
        let mut it = Assignment::new(row.clone(), at(0));
        (it.run, it.workload.epoch) = (Run::Running, row.epoch);
        change(&mut it);
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.assignments.insert(row.instance(), it);
        for now in [1, 501] {
            failover.on_pause(&mut board.ctx(now), row.instance(), row.epoch, true);
        }
        board.effects()
    }

    #[test]
    fn a_pause_is_reported_once() {
        assert!(matches!(pause(|_| ())[..], [Effect::Event(Event::Ended { .. })]));
        assert!(pause(|it| it.workload.epoch.0 += 1).is_empty());
    }

    #[test]
    fn a_shim_with_the_kill_bound_of_another_preset_gets_no_short_lease() {
        let row = row("kv", TestBoard::new().ctx(0).me.id(), None);
        let mut failover = Failover::new(Preset::AUTO, 0, at(0));
        failover.assignments.insert(row.instance(), Assignment::new(row.clone(), at(0)));
        for (preset, expected) in [(Preset::AUTO, true), (Preset::WAN, false)] {
            failover.on_can_pause(&row.instance(), preset.kill_bound.as_millis() as u32);
            assert_eq!(failover.assignments[&row.instance()].workload.can_pause, expected);
        }
    }

    #[test]
    fn a_paused_instance_that_must_not_continue_is_killed() {
        for effects in [
            pause(|it| it.trial = Trial::Open(it.row.spec)),
            pause(|it| it.run = Run::Stopping),
            pause(|it| it.lost = true),
        ] {
            assert!(matches!(effects[..], [Effect::Stop { kill: true, .. }, _]));
        }
    }
}
