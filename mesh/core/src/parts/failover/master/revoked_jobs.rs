//! A job's right to read other services ends with its operator (rule `jobs-read-by-order`).
//!
//! Most boards do not have the order of a job. So the master removes the right from the placement table.

use crate::parts::call_context::CallContext;
use crate::parts::failover::{Failover, Notice};
use crate::state::change::{Change, ChangeOf};
use crate::state::jobs::JobStep;
use crate::trust::judge::is_revoked;

impl Failover {
    /// As master: proposes a change for each job that still has a right of a revoked operator.
    pub(super) fn revoke_jobs(&mut self, ctx: &CallContext<'_>) {
        let Some(table) = ctx.directory.newest().map(|it| &it.table) else { return };
        for job in table.jobs.iter().filter(|job| job.reads_any()) {
            let order =
                table.rows_of(&job.service).first().and_then(|it| ctx.specs.order(&it.spec));
            if order.is_some_and(|order| is_revoked(ctx.members, order)) {
                let what = ChangeOf::Job {
                    service: job.service.clone(),
                    epoch: None,
                    step: JobStep::Revoke,
                };
                self.notices.push(Notice::Change(Box::new(Change { id: 0, what, order: None })));
            }
        }
    }
}
