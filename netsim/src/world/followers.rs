//! Services with three copies.

use hedgerow_core::service::spec::{ServiceSpec, THIRD_COPY};
use hedgerow_core::state::table::Row;

use super::World;
use crate::evidence::Evidence;
use crate::faults::Extended;

/// A follower that works is never further behind. An idle job is captured once in a minute.
const LAG_MS_MAX: u64 = 70_000;

impl World {
    /// Asks for a third copy, if the plan says so and the service can have one.
    pub(super) fn add_third_copy(&self, spec: &mut ServiceSpec) {
        let mut faults = self.plan.schedule.iter().map(|timed| timed.fault.extended());
        let can_have = spec.state.is_some() && spec.later.placement.spare != Some(0);
        if can_have && faults.any(|fault| fault == Some(Extended::ThreeCopies)) {
            spec.later.extensions.set(THIRD_COPY, Some(Vec::new())).expect("it has no bytes");
        }
    }

    /// Whether a protected instance has the follower that it asks for, with a recent copy. One that is gone is replaced
    /// only after ten minutes, which no run lasts.
    pub(super) fn check_followed(&self, evidence: &Evidence, row: &Row) -> Result<(), String> {
        let (instance, active) = (row.instance(), self.running(&row.active));
        let Some((board, node)) = active.and_then(|it| Some((it, it.node.as_ref()?))) else {
            return Ok(());
        };
        let mut free = self.with_capacity(evidence, row).filter(|it| Some(it.id) != row.standby);
        if node.lacks_follower(row) && free.next().is_some() {
            return Err(format!("{instance} has no follower"));
        }

        let followers = node.followers(board.clock.local(self.now));
        let Some((_, view)) = followers.iter().find(|(of, _)| *of == instance) else {
            return Ok(());
        };
        let Some(follower) = self.running(&view.node) else { return Ok(()) };
        let holds =
            follower.host.store.ids(&instance).any(|id| id.epoch == row.epoch || id == row.base);
        if holds && view.lag_ms.is_some_and(|ms| ms <= LAG_MS_MAX) {
            return Ok(());
        }
        Err(format!(
            "the follower of {instance}, n{}, lags by {:?} ms",
            follower.index, view.lag_ms
        ))
    }
}
