//! The standby: measures how long the active has been silent, and takes over.
//!
//! Silence only *starts* a takeover. The standby asks the master when it has received no heartbeat for the lease time
//! plus the grace time, and its own promise is over. The master agrees when its promise is over too. Only the placement
//! table row that the master then commits allows the start (rule `votes-decide`).

pub(super) mod ability;
pub(super) mod carrier;

use core::time::Duration;

use super::lineage::record_unready_takeover;
use super::{AuthoritySnapshot, Failover, want_spec};
use crate::base::id::Epoch;
use crate::base::machine::Time;
use crate::base::promises::Preset;
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::policy::lease_times::LinkDelays;
use crate::service::order::Instance;
use crate::state::table::{CheckpointId, Row};
use crate::wire::failover::Claimed;

/// The name in release 0.1.0.
#[doc(hidden)]
pub type Vigil = StandbyWatch;

/// A standby that cannot start the service waits this much longer before it takes over to pass the service on:
/// the former active may only be restarting.
const UNABLE_DELAY: Duration = Duration::from_secs(30);
/// A claim to take over reaches a master within this time: a dead connection is closed earlier.
const TAKE_CLAIM_LIFETIME: Duration = Duration::from_secs(20);
/// How long each check keeps the link to the master open.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);

/// An instance that this board stands by for.
#[derive(Clone, Copy, Debug)]
pub struct StandbyWatch {
    epoch: Epoch,
    /// When this board learnt that it is the standby in this epoch. Earlier silence proves nothing: the active may have
    /// had leases from another standby (rule `former-standby-ignored`).
    learnt: Time,
    pub(super) poll_at: Time,
    /// Whether the row was ready when the active last had its data. The row of a lost active is always ready.
    was_ready: bool,
    /// When this board last asked to take over.
    asked: Option<Time>,
    /// When the active has last asked for a lease over its present link.
    pub(super) renewed_at: Option<Time>,
    /// How much later than expected its requests came.
    silences: LinkDelays,
}

impl StandbyWatch {
    /// The active asks for a lease. `heartbeat` belongs to its previous lease.
    pub(super) fn on_renew(&mut self, heartbeat: Duration, now: Time) {
        if let Some(before) = self.renewed_at.replace(now) {
            self.silences.record(now.since(before + heartbeat), now);
        }
    }
}

impl Failover {
    /// Adopts rows that name this board as standby, and drops those that do not any more. Returns whether this board
    /// acts on the table: its rows as standby have changed, or it is being filled.
    pub(super) fn follow_standby_rows(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let me = ctx.me.id();
        let Some(newest) = ctx.directory.newest() else { return false };
        // A service is only removed when its standby says that it promises nothing any more.
        let is_standby = |row: &Row| row.standby == Some(me) && (!row.retiring || row.removing);

        let before = self.standby_watches.len();
        self.standby_watches
            .retain(|instance, _| newest.table.row(instance).is_some_and(is_standby));
        let mut changed = self.standby_watches.len() != before;

        let mut lacking: Vec<Row> = Vec::new();
        for row in newest.table.rows.iter().filter(|row| is_standby(row)) {
            let known = self.standby_watches.get_mut(&row.instance());
            if let Some(watch) = known.filter(|watch| watch.epoch == row.epoch) {
                // The row has changed: perhaps this board may take over now.
                watch.poll_at = ctx.now;
                if !row.lost {
                    watch.was_ready = row.ready;
                }
                continue;
            }

            if ctx.specs.get(&row.spec).is_none() {
                lacking.push(row.clone());
            }
            let watch = StandbyWatch {
                epoch: row.epoch,
                learnt: ctx.now,
                poll_at: ctx.now,
                was_ready: row.ready && !row.lost,
                asked: None,
                renewed_at: None,
                silences: LinkDelays::default(),
            };
            self.standby_watches.insert(row.instance(), watch);
            changed = true;
        }

        changed |= newest.table.rows.iter().any(|row| row.fill == Some(me));
        for row in lacking {
            want_spec(ctx, &row);
        }
        changed
    }

    /// Takes over instances whose active has been silent for too long.
    pub(super) fn watch_actives(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let due = self.standby_watches.iter().filter(|(_, watch)| watch.poll_at <= ctx.now);
        let due: Vec<Instance> = due.map(|(instance, _)| instance.clone()).collect();
        for instance in due {
            let Some(row) = self.row(ctx, &instance) else { continue };
            if let Some(master) = snapshot.master.filter(|master| *master != ctx.me.id()) {
                // The link must be ready when the active dies, since connecting to the master takes time.
                ctx.links.want_until(master, ctx.now + LINK_HOLD_TIME, ctx.now);
            }

            if row.removing {
                self.claim_stopped(ctx, snapshot, &row);
            } else if let Some(from) = self.prepare_takeover(ctx, &row) {
                self.claim(ctx, snapshot, &row, Claimed::Take { from });
            }
        }
    }

    /// Returns the state to start from, if this board should ask for the instance now. Also sets the next check.
    fn prepare_takeover(&mut self, ctx: &mut CallContext<'_>, row: &Row) -> Option<CheckpointId> {
        let instance = row.instance();
        let mut free_at = self.may_take_at(row);
        if !ctx.links.is_local(&row.active) && !row.lost {
            free_at = free_at.max(self.carrier_explains_until(self.last_contact(row)));
        }
        let heartbeat = self.granted_times(row).heartbeat;
        let is_unable = self.unable(&instance).is_some();
        let watch = self.standby_watches.get_mut(&instance)?;
        if ctx.now < free_at {
            watch.poll_at = free_at;
            return None;
        }

        watch.poll_at = ctx.now + heartbeat;
        if ctx.specs.get(&row.spec).is_none() {
            want_spec(ctx, row);
        }

        // A copy that went back in time counts only if the active has lost its own (rule `old-standby-is-not-ready`).
        let own =
            ctx.holdings.take_from(row).filter(|_| row.lost || !ctx.holdings.is_outdated(row));
        // A service without a state needs no copy. The default value names no state.
        let from = if ctx.has_state(row) { own } else { Some(CheckpointId::default()) };

        let active_may_return = !row.lost && ctx.now < free_at + UNABLE_DELAY;
        // With a failed disk, this board could neither start the service nor pass it on, and the active may come back.
        let waits = (is_unable && active_may_return) || ctx.has_failed_disk(&instance);
        let from = from.filter(|_| row.ready && !waits)?;

        let is_first_claim = watch.asked.replace(ctx.now).is_none();
        if is_first_claim {
            ctx.event(Event::Takes { instance: instance.to_string(), epoch: row.epoch.0 });
            if !watch.was_ready {
                record_unready_takeover(ctx, row);
            }
        }
        self.keep_folder_with_tail(ctx, row, from).then_some(from)
    }

    /// Whether this board has asked to take an instance over, and may still get it.
    pub(crate) fn may_be_assigned(&self, instance: &Instance, now: Time) -> bool {
        let asked = self.standby_watches.get(instance).and_then(|watch| watch.asked);
        asked.is_some_and(|asked| now.since(asked) < TAKE_CLAIM_LIFETIME)
    }

    /// Tells the master that this board promises the active of a removed instance nothing any more.
    fn claim_stopped(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) {
        let instance = row.instance();
        let free_at = self.promises_end(&instance);

        if let Some(watch) = self.standby_watches.get_mut(&instance) {
            watch.poll_at = free_at.max(ctx.now + self.preset.heartbeat);
        }
        if ctx.now >= free_at {
            self.claim(ctx, snapshot, row, Claimed::Stopped);
        }
    }

    /// Whether this board, as standby, had contact with the active within the last two heartbeats. Then the active does
    /// not count as gone before other boards lose contact too.
    pub(crate) fn has_active_contact(&self, row: &Row, now: Time) -> bool {
        now.since(self.last_contact(row)) <= self.preset.heartbeat * 2
    }

    /// When this board last had contact with the active, or became its standby. `NEVER` if this board is not the
    /// standby. Contact for a lease that was returned does not count.
    fn last_contact(&self, row: &Row) -> Time {
        let instance = row.instance();
        let learnt = self.standby_watches.get(&instance).map_or(Time::NEVER, |watch| watch.learnt);
        let to_active = self.granted.get(&instance).filter(|granted| {
            granted.to == row.active && granted.epoch == row.epoch && !granted.is_returned
        });
        to_active.map_or(learnt, |granted| granted.heard.max(learnt))
    }

    /// The times of the last grant to the active.
    pub(super) fn granted_times(&self, row: &Row) -> Preset {
        let granted = self.granted.get(&row.instance()).filter(|last| last.epoch == row.epoch);
        granted.map_or(self.preset, |last| self.preset.for_lease(last.lease))
    }

    /// When this board may ask for the instance. The active must have been silent for the lease time plus the grace
    /// time, counted from the last contact or from when this board became its standby. No promise of this board,
    /// remembered or forgotten, may still bind.
    fn may_take_at(&self, row: &Row) -> Time {
        let watch = self.standby_watches.get(&row.instance());
        let times = self.granted_times(row);
        let contact = self.last_contact(row);

        // An active that was slow lately gets more time, unless it has announced its silence (rule `measured-lease`).
        let is_returned = self.granted.get(&row.instance()).is_some_and(|last| last.is_returned);
        let unexpected = watch.filter(|_| !row.lost && !is_returned);
        let extra_grace = unexpected.map(|watch| watch.silences.extra_grace(times, contact));
        let after_contact = contact + times.lease + times.grace + extra_grace.unwrap_or_default();

        // The lease of a former standby may be the longest one.
        let learnt = watch.map_or(Time::NEVER, |watch| watch.learnt);
        let after_former_standby = learnt + self.preset.lease + self.preset.grace;

        after_contact.max(after_former_standby).max(self.promises_end(&row.instance()))
    }
}
