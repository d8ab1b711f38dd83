//! The active keeps the link to its follower, and notes how far that board has the write log.

use core::time::Duration;

use super::Assignment;
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;

/// How long each heartbeat keeps the link to the follower open.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);

impl Assignment {
    /// No lease keeps this link open, and the log needs it. Call it once in a heartbeat.
    pub(in crate::parts::failover) fn keep_follower_link(&self, ctx: &mut CallContext<'_>) {
        if let Some(node) = ctx.follower(&self.row).filter(|node| ctx.members.is_up(node)) {
            ctx.links.want_until(node, ctx.now + LINK_HOLD_TIME, ctx.now);
        }
    }

    /// Call it before the report of the log is replaced, because the next one may lack the follower.
    pub(super) fn record_follower_lag(&self, ctx: &mut CallContext<'_>) {
        let Some(node) = ctx.follower(&self.row) else { return };
        if let Some(lag) = self.log_lag(node) {
            ctx.holdings.record_followed(&self.row.instance(), node, ctx.now - lag);
        }
    }

    /// The age of the oldest change that a board lacks. None: it does not follow the log, or that age is unknown.
    pub(crate) fn log_lag(&self, node: NodeId) -> Option<Duration> {
        let lag_ms = self.log.behind_ms(node).filter(|ms| *ms < u32::MAX && self.may_write())?;
        Some(Duration::from_millis(lag_ms.into()))
    }
}
