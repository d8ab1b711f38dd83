//! Keeps the [`CopyProgress`](crate::state::copy_progress::CopyProgress) of an instance current.

use super::{STORE_FAILURES, Source};
use crate::base::machine::Time;
use crate::interface::io::Capture;
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::state::copy_progress::AwaitedState;
use crate::state::table::CheckpointId;

impl Source {
    /// Call it after each change of the captures or the offers.
    pub(super) fn record_progress(&self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(progress) = ctx.holdings.progress_mut(instance) else { return };
        progress.capturing_since = self.capturing.as_ref().map(|it| it.since);
        progress
            .awaited
            .retain(|node, it| self.offered.get(node).is_some_and(|(id, _)| *id == it.id));
        for (node, (id, _)) in &self.offered {
            let awaited = AwaitedState { id: *id, since: ctx.now, sent_at: Time::default() };
            progress.awaited.entry(*node).or_insert(awaited);
        }
    }
}

/// Records the result of a capture in the holdings.
pub(super) fn record_capture(
    ctx: &mut CallContext<'_>,
    instance: &Instance,
    id: CheckpointId,
    result: &Result<Capture, String>,
) {
    if result.as_ref().is_ok_and(|capture| !capture.unchanged) {
        ctx.holds(instance, id);
    }
    let Some(progress) = ctx.holdings.progress_mut(instance) else { return };
    progress.state_bytes = result.as_ref().ok().map(|it| it.bytes).or(progress.state_bytes);
    progress.has_capture_failed = result.is_err();
    progress.is_store_blocked =
        result.as_ref().is_err_and(|why| STORE_FAILURES.iter().any(|it| why.starts_with(it)));
}
