//! The measured peak of an instance's memory, which placement uses if its file reserves none.

use core::time::Duration;

use super::assignment::Assignment;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::service::order::Instance;
use crate::service::placement::{MEMORY_MIN_MIB, Need, mib};
use crate::wire::WIRE_GROWS;

/// A peak counts for at least this time, and at most twice as long.
const PERIOD: Duration = Duration::from_secs(86_400);
/// A peak is rounded up to one of this many steps between two powers of two, since each new value is sent to all
/// members.
const STEPS: u32 = 8;

/// The peaks of the present period and of the one before, MiB.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peak {
    since: Time,
    present_mib: u32,
    earlier_mib: u32,
}

impl Peak {
    fn add(&mut self, now: Time, bytes: u64) {
        if now.since(self.since) >= PERIOD {
            *self = Self { since: now, present_mib: 0, earlier_mib: self.present_mib };
        }
        let used = mib(bytes);
        if used > MEMORY_MIN_MIB {
            let step = (1 << used.ilog2()) / STEPS;
            self.present_mib = self.present_mib.max(used.div_ceil(step).saturating_mul(step));
        }
    }
}

impl Assignment {
    /// The peak so far. It begins with the value that the last active has reported.
    fn peak(&self, ctx: &CallContext<'_>) -> Peak {
        self.peak.unwrap_or_else(|| {
            let reported = ctx.directory.need(&self.row.instance()).unwrap_or_default();
            Peak { since: ctx.now, present_mib: 0, earlier_mib: reported.measured_mib }
        })
    }

    /// The resource needs that this board announces.
    pub(in crate::parts::failover) fn need(&self, ctx: &CallContext<'_>) -> Need {
        let Peak { present_mib, earlier_mib, .. } = self.peak(ctx);
        match ctx.specs.get(&self.row.spec) {
            // Older boards could not decode a report that contains resource needs.
            _ if ctx.members.below(WIRE_GROWS).next().is_some() => Need::default(),
            Some(spec) => {
                let need = Need::of(spec, present_mib.max(earlier_mib));
                // Only a standby can try an instance that does not start here.
                Need { spare: need.spare.filter(|it| *it > 0 || self.failures.count == 0), ..need }
            }
            None => ctx.directory.need(&self.row.instance()).unwrap_or_default(),
        }
    }
}

impl Failover {
    /// The runtime has measured an instance.
    pub(super) fn on_memory(&mut self, ctx: &CallContext<'_>, instance: &Instance, bytes: u64) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let mut peak = assignment.peak(ctx);
        peak.add(ctx.now, bytes);
        assignment.peak = Some(peak);
        let need = assignment.need(ctx);
        if ctx.directory.need(instance) != Some(need) {
            self.amend_serving(ctx, instance, |serving| serving.later.need = need);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_is_rounded_up_and_counts_for_at_least_a_day() {
        let mut peak = Peak { since: Time(0), present_mib: 0, earlier_mib: 0 };
        let mut after = |hours: u64, used_mib: u64| {
            peak.add(Time(0) + Duration::from_secs(hours * 3600), used_mib << 20);
            peak.present_mib.max(peak.earlier_mib)
        };
        assert_eq!(after(1, 60), 0, "small instances tell nothing");
        assert_eq!(after(23, 300), 320);
        assert_eq!(after(24, 100), 320);
        assert_eq!(after(47, 100), 320);
        assert_eq!(after(48, 100), 104);
    }
}
