//! A shard is removed only when its `retire` command has handed the data over (rule `retire-before-removal`).
//!
//! ```text
//! the table names the shard ─▶ its active runs the command ─▶ the other shards confirm their copies ─▶ the row goes
//! ```
//!
//! The first step is in the placement table and the results are in the reports of the actives. So a new master
//! continues at any point.

use core::time::Duration;

use super::{Step, Subject, decided};
use crate::interface::scaling::Retiring;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::service::order::Instance;
use crate::service::scaling::Retired;
use crate::state::scales::{ScaleAction, ScaleRecord, Why};
use crate::state::table::Row;
use crate::words::scaling::{HANDED_OVER, NOT_COPIED};

/// The backoff after a cancelled retirement. Each try takes the clients away from the shard.
const RETRY_AFTER: Duration = Duration::from_secs(300);

impl Failover {
    /// As active: tells all members how the command has ended.
    pub(super) fn on_retired(
        &mut self,
        ctx: &CallContext<'_>,
        Retiring { instance, epoch, attempt, .. }: &Retiring,
        result: Result<(), Why>,
    ) {
        if ctx.directory.serving(instance).is_some_and(|reported| reported.epoch == *epoch) {
            self.announce_retired(ctx, instance, *attempt, result);
        }
    }

    /// As active: tells all members that a shard has done its part in this attempt.
    pub(crate) fn announce_retired(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        attempt: u64,
        result: Result<(), Why>,
    ) {
        let retired = Some(Retired { attempt, result });
        self.amend_serving(ctx, instance, |serving| serving.later.retired = retired);
    }

    /// As master: the step that follows from the result of the command, if there is one.
    pub(super) fn end_retirement(
        &mut self,
        ctx: &CallContext<'_>,
        subject: &Subject,
    ) -> Option<Step> {
        let attempt = subject.record.retirement?.attempt;
        let reported = |row: &Row| ctx.directory.retired(&row.instance(), attempt);
        if let Err(why) = reported(subject.last())? {
            return Some(self.keep_shard(ctx, subject, why));
        }
        let is_copied = |row: &Row| reported(row) == Some(&Ok(())) || row.standby.is_none();
        if subject.can_spare_last(ctx) && subject.live.iter().all(is_copied) {
            return Some(self.remove_last(ctx, subject, HANDED_OVER));
        }
        let ended = &mut self.scale_history(ctx, &subject.record.service).command_ended;
        let (_, since) =
            *ended.insert(ended.filter(|it| it.0 == attempt).unwrap_or((attempt, ctx.now)));
        let within = Duration::from_millis(subject.scaling.retire_within_ms.into());
        (ctx.now.since(since) >= within).then(|| self.keep_shard(ctx, subject, NOT_COPIED))
    }

    /// Cancels the retirement. The shard gets clients again, and its active ends the command.
    pub(super) fn keep_shard(
        &mut self,
        ctx: &CallContext<'_>,
        subject: &Subject,
        why: &str,
    ) -> Step {
        self.scale_history(ctx, &subject.record.service).shrinks_at = ctx.now + RETRY_AFTER;
        let next = ScaleRecord { retirement: None, ..subject.record.next() };
        (decided(ctx, next, ScaleAction::Keeps(subject.last().ordinal), why), Vec::new())
    }
}
