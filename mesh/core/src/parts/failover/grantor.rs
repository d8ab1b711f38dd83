//! The grantor: promises an active that no other board will run its instance for a while.
//!
//! Standby and master grant in the same way. A board that is both keeps one promise for the two roles. The active must
//! acknowledge earlier grants to get another grant (*round-trip proof*). Otherwise an active that can send but not
//! receive would be granted leases forever. It could not use them, and no other board could take over.

use core::time::Duration;

use super::{AuthoritySnapshot, Failover};
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::base::promises::{Promise, millis, nested};
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::state::holdings::INSTANCES_MAX;
use crate::state::table::Row;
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
        let is_other_holder = self.to != from || self.epoch != renew.epoch;
        is_other_holder || self.is_returned || now >= self.promise.until() + lease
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

        let is_entitled = row.active == from && row.epoch == renew.epoch;
        if !is_entitled || row.lost {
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
            // A master's grant never outlives its own lease (rule `nested-lease`).
            Some((_, until)) if !moves => (asked.min(nested(until.since(ctx.now))), true),
            _ if is_standby => (asked, false),
            _ => return,
        };
        let is_too_short = lease < self.preset.shortest().heartbeat.min(asked);
        if is_too_short || !self.may_promise(ctx, &row, &renew) {
            return;
        }

        // If the active is too old for rule `master-confirms-dataless`, each request counts as confirmed. Its next
        // agent may be newer.
        let confirms_dataless = ctx.speaks(&from, WIRE_GRACEFUL);
        let confirmed = if confirms_dataless { renew.confirmed } else { renew.sent };
        let renew = Renew { confirmed, ..renew };
        if !self.accept(ctx.now, row.given_up_by(), from, &renew, lease) {
            return;
        }

        let confirmed = match snapshot.reign {
            _ if as_master || !confirms_dataless => 0,
            Some(_) if !moves => renew.sent,
            _ => self.granted.get(&renew.instance).map_or(0, |granted| granted.confirmed),
        };

        let Renew { instance, epoch, sent, .. } = renew;
        let grant = Grant { instance, epoch, sent, lease_ms: millis(lease), as_master, confirmed };
        if from == me {
            self.on_grant(ctx, snapshot, from, &grant);
        } else {
            ctx.send(from, grant);
        }
    }

    /// Whether this board may promise the active of `row` anything now.
    fn may_promise(&self, ctx: &CallContext<'_>, row: &Row, renew: &Renew) -> bool {
        // A restarted standby may only renew the promise that it has forgotten (rule `promise-outlives-restart`).
        let has_forgotten = ctx.now < self.restart_wait_until && row.standby == Some(ctx.me.id());
        let is_silent = has_forgotten && !self.still_binds(ctx, renew);

        let granted = self.granted.get(&renew.instance);
        let is_full = granted.is_none() && self.granted.len() >= INSTANCES_MAX;

        // A first grant has no proof that the active hears it (rule `round-trip-proof`).
        let lease = self.preset.lease;
        let is_first =
            granted.is_none_or(|last| last.starts_new_series(renew, row.active, ctx.now, lease));
        let is_deaf = is_first && ctx.seems_deaf(row, lease);

        !is_silent && !is_full && !is_deaf
    }

    /// The active has killed its instance, and returns its lease (rule `returned-lease-is-void`).
    fn on_return(&mut self, ctx: &CallContext<'_>, from: NodeId, returned: &Renew) {
        let Some(granted) = self.granted.get_mut(&returned.instance) else { return };
        // After a reboot, the times of two processes cannot be compared.
        let is_current = ctx.incarnation_of(&from).is_some_and(|known| known <= returned.life);
        let is_holder = (granted.to, granted.epoch) == (from, returned.epoch);

        // Missing bytes decode as zeros, so a request that a broken peer has cut short would look like a return.
        let is_request = returned.acked != 0 || returned.left_ms != 0;
        let returns_all = granted.sent <= returned.sent && !is_request;
        if is_holder && is_current && returns_all && !granted.is_returned {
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

        // A promise to another board binds, unless that board has given its epoch up (rule `own-vote`).
        let is_promised_to_another = granted.to != from && granted.promise.binds(now);
        if is_promised_to_another && Some(granted.to) != given_up_by {
            return false;
        }

        if granted.starts_new_series(renew, from, now, limit) {
            let promise = if granted.to == from { granted.promise } else { Promise::default() };
            *granted = Granted::begin(renew, from, now, promise);
        } else if renew.acked > granted.acked {
            (granted.acked, granted.heard) = (renew.acked, now);
        } else if now.since(granted.heard) > limit {
            // The active has acknowledged nothing for a whole lease, so it does not hear the grants.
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

    /// When no promise for this instance, remembered or forgotten, binds this board any more.
    pub(super) fn promises_end(&self, instance: &Instance) -> Time {
        let remembered = self.granted.get(instance).map(|granted| granted.promise.until());
        remembered.unwrap_or_default().max(self.restart_wait_until)
    }

    /// Own-vote rule: the other board to which a promise for this instance binds this one.
    pub(super) fn promised_to(&self, ctx: &CallContext<'_>, instance: &Instance) -> Option<NodeId> {
        let granted = self.granted.get(instance)?;
        (granted.to != ctx.me.id() && granted.promise.binds(ctx.now)).then_some(granted.to)
    }
}
