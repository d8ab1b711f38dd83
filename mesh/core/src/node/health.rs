//! The health of this board: puts the verdict about its samples into its record.

use super::{Node, Phase};
use crate::base::id::Incarnation;
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::health::HealthSample;

impl Node {
    /// Judges a new sample, or the last one again, and announces a changed verdict.
    pub(super) fn judge_health(
        &mut self,
        now: Time,
        sample: Option<HealthSample>,
        out: &mut Effects,
    ) {
        if let Some(sample) = &sample {
            self.failover.on_sample(sample);
        }
        let health = self.health.judge(now, sample);
        let disks = self.health.of_instances();
        if disks != self.holdings.disks {
            self.holdings.disks = disks;
            self.failover.check_abilities_soon(now);
        }

        if self.me.set_health(&health) && self.phase == Phase::Running {
            self.raise_incarnation(now, Incarnation(0), out);
            let (parts, ctx) = self.ctx(now, out);
            parts.failover.expedite_moves(&ctx);
        }
    }

    /// Continues the sickness of an earlier process, if a member has reported one.
    pub(super) fn resume_sickness(&mut self, now: Time, out: &mut Effects) {
        if let Some(earlier) = self.membership.take_earlier_sickness() {
            self.health.resume(now, earlier);
            self.judge_health(now, None, out);
        }
    }

    pub(super) fn health_timeout(&self) -> Option<Timeout> {
        self.health.due().map(|at| Timeout { at, reason: "health" })
    }
}
