//! A shard goes only when its command has handed its data over (rule `retire-before-removal`).
//!
//! ```text
//! the table names the shard ─▶ it gets no clients ─▶ its active runs the command ─▶ all members hear the result ─▶ the row goes
//! ```
//!
//! The first step is in the table and the result is in the active's report. So a new master goes on at any point.

use core::time::Duration;

use super::{Step, Subject, decided};
use crate::interface::scaling::Retiring;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::service::scaling::Retired;
use crate::state::scales::{Deed, ScaleRecord, Why};
use crate::words::scaling::HANDED_OVER;

/// A shard that has stayed is not asked again for so long: each try takes its clients away.
const RETRY_AFTER: Duration = Duration::from_secs(300);

impl Failover {
    /// As active: tells all members how the command has ended.
    pub(super) fn on_retired(
        &mut self,
        ctx: &CallContext<'_>,
        Retiring { instance, epoch, attempt, .. }: &Retiring,
        result: Result<(), Why>,
    ) {
        if ctx.directory.serving(instance).is_some_and(|told| told.epoch == *epoch) {
            let retired = Some(Retired { attempt: *attempt, result });
            self.amend_serving(ctx, instance, |serving| serving.later.retired = retired);
        }
    }

    /// As master: the step that follows from the result of the command, if there is one.
    pub(super) fn end_retirement(
        &mut self,
        ctx: &CallContext<'_>,
        subject: &Subject,
    ) -> Option<Step> {
        let attempt = subject.record.retirement?.attempt;
        let told = ctx.directory.serving(&subject.last().instance())?.later.retired.as_ref();
        match &told.filter(|told| told.attempt == attempt)?.result {
            Ok(()) if subject.can_spare_last(ctx) => {
                Some(self.remove_last(ctx, subject, HANDED_OVER))
            }
            Ok(()) => None,
            Err(why) => Some(self.keep_shard(ctx, subject, why)),
        }
    }

    /// The shard gets clients again, and its active ends the command.
    pub(super) fn keep_shard(
        &mut self,
        ctx: &CallContext<'_>,
        subject: &Subject,
        why: &str,
    ) -> Step {
        self.course(ctx, &subject.record.service).shrinks_at = ctx.now + RETRY_AFTER;
        let next = ScaleRecord { retirement: None, ..subject.record.next() };
        (decided(ctx, next, Deed::Keeps(subject.last().ordinal), why), Vec::new())
    }
}
