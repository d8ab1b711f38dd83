//! The grantor: promises an active that no other board will run its instance for a while.
//!
//! Standby and master grant in the same way. A board that is both keeps one promise for the two roles. The active must
//! acknowledge earlier grants to get another grant (*round-trip proof*). Otherwise an active that can send but not
//! receive would be granted leases forever. It could not use them, and no other board could take over.

use core::time::Duration;

use super::{AuthoritySnapshot, Failover};
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::base::promises::{Promise, nested};
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::state::holdings::INSTANCES_MAX;
use crate::wire::WIRE_GRACEFUL;
use crate::wire::failover::{Grant, Renew};

/// The promise to the active of one instance.
#[derive(Clone, Copy, Debug)]
pub struct Granted {
    pub(super) promise: Promise,
    /// The active that was promised the instance.
    pub(super) to: NodeId,
    /// The epoch of the promise.
    pub(super) epoch: Epoch,
    /// The newest grant that the active has confirmed.
    acked: u64,
    /// When the active last acknowledged a grant of this board, or asked for the first time.
    pub(super) heard: Time,
    /// The last [`Renew::confirmed`] since the promise began to bind.
    confirmed: u64,
    /// The highest [`Renew::sent`] that was granted.
    sent: u64,
    /// The length of the last grant.
    pub(super) lease: Duration,
    /// Whether the active has returned all these grants.
    pub(super) is_returned: bool,
}

impl Granted {
    fn begin(renew: &Renew, to: NodeId, now: Time, promise: Promise) -> Self {
        Self {
            promise,
            to,
            epoch: renew.epoch,
            acked: renew.acked,
            heard: now,
            confirmed: 0,
            sent: 0,
            lease: Duration::ZERO,
            is_returned: false,
        }
    }

    /// Whether `renew` starts a new series of grants. It does for another active or epoch. It also does when
    /// the promise has been over for so long that the standby had its chance to take over.
    fn starts_new_series(&self, renew: &Renew, from: NodeId, now: Time, lease: Duration) -> bool {
        let other = self.to != from || self.epoch != renew.epoch;
        other || self.is_returned || now >= self.promise.until() + lease
    }
}

impl Failover {
    /// An active asks for a lease.
    pub(crate) fn on_renew(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        renew: Renew,
    ) {
        self.restore_undone_epoch(ctx, snapshot, from, &renew);
        let me = ctx.me.id();
        let Some(row) = self.row(ctx, &renew.instance) else { return };
        let entitled = row.active == from && row.epoch == renew.epoch;
        if !entitled || row.lost {
            // The active may not know yet that it was replaced.
            if row.epoch > renew.epoch && snapshot.reign.is_some() {
                self.notices.push(super::Notice::Tell(from));
            }
            if row.active == me && row.is_taken_over() && renew.acked != 0 {
                // The former active lives, so its lease was too short.
                self.needless_takeover_at = Some(ctx.now);
            }
            return;
        }
        if renew.lease_ms == 0 {
            return self.on_return(ctx, from, &renew);
        }
        let heartbeat = self.granted_times(&row).heartbeat;
        if let Some(watch) = self.standby_watches.get_mut(&renew.instance) {
            watch.on_renew(heartbeat, ctx.now);
        }
        let asked = Duration::from_millis(u64::from(renew.lease_ms)).min(self.preset.lease);
        // The epoch may be about to change. Then no board gets a longer lease for the old one (rule
        // `batched-changes`).
        let moves = snapshot.changing.get(&renew.instance).is_some_and(|moves| *moves);
        let is_standby = row.standby == Some(me);
        // A grant as standby may outlive this board's leadership, so that role is preferred. But while the standby
        // is being replaced, the active needs grants of a master.
        let stays_standby = is_standby && row.fill.is_none() && ctx.keeps_standby(&row);
        if self.preset.is_measured() && !stays_standby {
            self.lease_to_cover = self.lease_to_cover.max(Some(asked));
        }
        let (lease, as_master) = match snapshot.reign {
            // This agent is about to stop, and a new master may need longer for its first grant than a short lease lasts.
            _ if stays_standby && self.needs_long_leases && self.preset.is_measured() => {
                (self.preset.lease, false)
            }
            _ if stays_standby => (asked, false),
            Some((_, until)) if !moves => (asked.min(nested(until.since(ctx.now))), true),
            _ if is_standby => (asked, false),
            _ => return,
        };
        let silent =
            ctx.now < self.restart_wait_until && is_standby && !self.still_binds(ctx, &renew);
        let full =
            self.granted.len() >= INSTANCES_MAX && !self.granted.contains_key(&renew.instance);
        if lease < self.preset.shortest().heartbeat.min(asked) || silent || full {
            return;
        }
        let is_first = self
            .granted
            .get(&renew.instance)
            .is_none_or(|it| it.starts_new_series(&renew, from, ctx.now, self.preset.lease));
        if is_first && ctx.seems_deaf(&row, self.preset.lease) {
            return;
        }
        // If the active is too old for rule `master-confirms-dataless`, each request counts as confirmed. Its next
        // agent may be newer.
        let confirmed = if ctx.speaks(&from, WIRE_GRACEFUL) { renew.confirmed } else { renew.sent };
        let renew = Renew { confirmed, ..renew };
        if !self.accept(ctx.now, row.given_up_by(), from, &renew, lease) {
            return;
        }
        let lease_ms = u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
        let confirmed = match snapshot.reign {
            _ if as_master || !ctx.speaks(&from, WIRE_GRACEFUL) => 0,
            Some(_) if !moves => renew.sent,
            _ => self.granted.get(&renew.instance).map_or(0, |granted| granted.confirmed),
        };
        let Renew { instance, epoch, sent, .. } = renew;
        let grant = Grant { instance, epoch, sent, lease_ms, as_master, confirmed };
        if from == me {
            self.on_grant(ctx, snapshot, from, &grant);
        } else {
            ctx.send(from, grant);
        }
    }

    /// The active has killed its instance, and returns its lease (rule `returned-lease-is-void`).
    fn on_return(&mut self, ctx: &CallContext<'_>, from: NodeId, returned: &Renew) {
        let Some(granted) = self.granted.get_mut(&returned.instance) else { return };
        // After a reboot, the times of two processes cannot be compared.
        let is_current = ctx.incarnation_of(&from).is_some_and(|known| known <= returned.life);
        let is_holder = (granted.to, granted.epoch) == (from, returned.epoch);
        if is_holder && is_current && granted.sent <= returned.sent && !granted.is_returned {
            granted.promise.end(ctx.now);
            granted.is_returned = true;
            if let Some(watch) = self.standby_watches.get_mut(&returned.instance) {
                watch.poll_at = ctx.now;
            }
        }
    }

    /// Whether a promise to this active still binds this board, although the board has restarted and
    /// forgotten it. If so, this board has promised nothing to another board since, and has not taken over
    /// itself. So it may renew the promise. The active's request says how long its lease still depends on this
    /// board, and which incarnation it asks. So a delayed request to an earlier process does not count.
    fn still_binds(&self, ctx: &CallContext<'_>, renew: &Renew) -> bool {
        let left = Duration::from_millis(u64::from(renew.left_ms)).min(self.preset.lease);
        ctx.me.is_of_this_life(renew.life) && nested(left) > ctx.now.since(self.started_at)
    }

    /// Extends the promise. Returns false if that is not allowed.
    fn accept(
        &mut self,
        now: Time,
        given_up_by: Option<NodeId>,
        from: NodeId,
        renew: &Renew,
        lease: Duration,
    ) -> bool {
        let limit = self.preset.lease;
        let granted = match self.granted.get_mut(&renew.instance) {
            Some(granted) => granted,
            None => {
                let granted = Granted::begin(renew, from, now, Promise::default());
                self.granted.entry(renew.instance.clone()).or_insert(granted)
            }
        };
        if granted.to != from && granted.promise.binds(now) && Some(granted.to) != given_up_by {
            return false;
        }
        if granted.starts_new_series(renew, from, now, limit) {
            let promise = if granted.to == from { granted.promise } else { Promise::default() };
            *granted = Granted::begin(renew, from, now, promise);
        } else if renew.acked > granted.acked {
            (granted.acked, granted.heard) = (renew.acked, now);
        } else if now.since(granted.heard) > limit {
            return false;
        }
        // After a longer silence the active may have rebooted, and then its clock has begun again.
        if renew.confirmed != 0 || !granted.promise.binds(now) {
            granted.confirmed = renew.confirmed;
        }
        granted.promise.extend(now, lease);
        granted.lease = lease;
        granted.sent = granted.sent.max(renew.sent);
        true
    }

    /// Sets a promise, for tests of what a promise forbids.
    #[cfg(test)]
    pub(super) fn has_promised(&mut self, instance: &Instance, to: NodeId, until: Time) {
        let mut promise = Promise::default();
        promise.hold_until(until);
        let granted = Granted {
            promise,
            to,
            epoch: Epoch(1),
            acked: 0,
            heard: Time(0),
            confirmed: 0,
            sent: 0,
            lease: Duration::ZERO,
            is_returned: false,
        };
        self.granted.insert(instance.clone(), granted);
    }

    /// Own-vote rule: the other board to which a promise for this instance binds this one.
    pub(super) fn promised_to(&self, ctx: &CallContext<'_>, instance: &Instance) -> Option<NodeId> {
        let granted = self.granted.get(instance)?;
        (granted.to != ctx.me.id() && granted.promise.binds(ctx.now)).then_some(granted.to)
    }
}
