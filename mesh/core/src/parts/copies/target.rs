//! The receiver's side of copying: what to fetch, and whether an arrived state still counts.

use core::time::Duration;

use super::history::{DEFAULT_HISTORY, history};
use super::source::OFFER_RETRY;
use super::{Copies, Notice};
use crate::base::bounded::{List, Text};
use crate::base::id::NodeId;
use crate::interface::io::{Effect, Event, NotFetched, Transferred};
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::Purpose;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::table::{CheckpointId, Generation, Row};
use crate::wire::copies::{Offer, Stored, Unstorable};

/// While no other board could take over, this many of the newest states are kept, whatever they are.
const UNPROTECTED_KEPT: usize = 4;
/// How long removing older states may take until it shows on the disk.
const EVICTION_INTERVAL: Duration = Duration::from_secs(8);

/// A state that this board is fetching.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fetching {
    pub(super) id: CheckpointId,
    from: NodeId,
}

impl Copies {
    /// The active offers a state.
    pub(crate) fn on_offer(&mut self, ctx: &mut CallContext<'_>, from: NodeId, offer: Offer) {
        let Offer { instance, id } = offer;
        self.early.retain(|of, (.., at)| *of != instance && ctx.now < *at + OFFER_RETRY);
        if !is_wanted(ctx, &instance, id, from) || ctx.holdings.is_locked(&instance) {
            // The row or the comparison may still be in transit. Commits would wait until the active repeats the offer.
            if self.early.len() < super::FETCHES_MAX {
                self.early.insert(instance, (id, from, ctx.now));
            }
            return;
        }
        if ctx.holdings.own(&instance).any(|own| own == id) {
            ctx.send(from, Stored { instance, id });
            return;
        }
        let newer = self.fetching.get(&instance).is_none_or(|f| f.id != id || f.from != from);
        if newer
            && (self.fetching.contains_key(&instance) || self.fetching.len() < super::FETCHES_MAX)
        {
            self.fetching.insert(instance.clone(), Fetching { id, from });
            let row = ctx.directory.newest().and_then(|newest| newest.table.row(&instance));
            let spec = row.and_then(|row| ctx.specs.get(&row.spec)).cloned().map(Box::new);
            ctx.out.push(Effect::Fetch { instance, id, from, spec });
        }
    }

    /// A fetch has ended, with the state or without.
    pub(crate) fn on_fetched(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: Instance,
        id: CheckpointId,
        from: NodeId,
        result: Result<Transferred, NotFetched>,
    ) {
        if self.fetching.get(&instance).is_some_and(|fetching| fetching.id == id) {
            self.fetching.remove(&instance);
        }
        let name = instance.to_string();
        match result {
            // This board was replaced meanwhile, so the active has refused.
            Err(NotFetched { own_disk: false, .. }) if !is_wanted(ctx, &instance, id, from) => {}
            Err(NotFetched { why, own_disk }) => {
                if own_disk {
                    // The active must look for another standby, or it would offer this state forever.
                    let why = Text::capped(&why);
                    ctx.send(from, Unstorable { instance: instance.clone(), id, why });
                }
                ctx.event(Event::CopyFailed { instance: name, why });
            }
            Ok(cost) => {
                ctx.holds(&instance, id);
                // Decided now that the state is durable, and not when the fetch began (rule
                // `late-ack-dropped`). The row may have changed since.
                if is_wanted(ctx, &instance, id, from) {
                    let (epoch, seq) = (id.epoch.0, id.seq);
                    ctx.event(Event::Fetched { instance: name, epoch, seq, cost });
                    ctx.send(from, Stored { instance: instance.clone(), id });
                    self.notices.push(Notice::Progress(instance.clone()));
                }
                self.keep_what_the_row_needs(ctx, &instance);
            }
        }
    }

    /// A newer table is known. Removes states that the table no longer needs, and accepts offers that arrived before
    /// the table.
    pub(crate) fn on_table(&mut self, ctx: &mut CallContext<'_>) {
        self.adopt_followers(ctx);
        let held: Vec<Instance> = ctx.holdings.instances().cloned().collect();
        for instance in held {
            self.keep_what_the_row_needs(ctx, &instance);
        }
        for (instance, (id, from, at)) in self.early.clone() {
            if ctx.now < at + OFFER_RETRY && is_wanted(ctx, &instance, id, from) {
                self.on_offer(ctx, from, Offer { instance, id });
            }
        }
    }

    /// The further disk `of` an instance is nearly full, or else that of the data folder. Deletes each default history, and the older half of the others, before this board has
    /// to refuse a new state. If that is not enough, this is called again.
    pub(crate) fn evict_history(&mut self, ctx: &mut CallContext<'_>, of: Option<&Instance>) {
        // Each store of the board reports its disk, and removing takes a moment.
        if self.evicted_at.values().any(|at| ctx.now < *at + EVICTION_INTERVAL) {
            return;
        }
        let disk_of =
            |instance: &Instance| ctx.specs.get(&ctx.table()?.row(instance)?.spec)?.disk();
        let is_on_disk = |it: &&Instance| match of.map(|of| (of, disk_of(of))) {
            Some((of, None)) => *it == of,
            known => disk_of(it) == known.and_then(|(_, disk)| disk),
        };
        let held: Vec<Instance> = ctx.holdings.instances().filter(is_on_disk).cloned().collect();
        for instance in held {
            self.trim_default_history(ctx, &instance, 100);
            let count = ctx.holdings.own(&instance).count();
            let kept = older_states(ctx, &instance);
            self.keep_with(ctx, &instance, &kept[..kept.len() / 2]);
            if ctx.holdings.own(&instance).count() < count {
                self.evicted_at.insert(instance, ctx.now);
            }
        }
    }

    /// Deletes the oldest part of a default history (rule `default-history-gives-way`).
    pub(crate) fn trim_default_history(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        percent: u8,
    ) {
        let row = ctx.directory.newest().and_then(|newest| newest.table.row(instance));
        let spec = row.and_then(|row| ctx.specs.get(&row.spec));
        // A board without a role does not get a new specification, and must not keep its states forever.
        let has_left = row.is_some_and(|row| !ctx.is_holder(row, ctx.me.id()));
        if spec.map_or(has_left, ServiceSpec::has_default_history) {
            let kept = older_states(ctx, instance);
            let count = kept.len() * usize::from(100_u8.saturating_sub(percent)) / 100;
            self.keep_with(ctx, instance, &kept[..count]);
        }
    }

    /// Keeps the states that a takeover, a handover or the next delta may start from, and the history that the
    /// service wants. Removes the others.
    pub(super) fn keep_what_the_row_needs(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        let older = older_states(ctx, instance);
        self.keep_with(ctx, instance, &older);
    }

    /// Keeps what the row needs, and these older states.
    fn keep_with(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        older: &[CheckpointId],
    ) {
        let Some(newest) = ctx.directory.newest() else { return };
        let generation = newest.table.version.generation;
        let Some(row) = newest.table.row(instance) else {
            if ctx.holdings.own(instance).next().is_some() && is_orphan(ctx, instance, generation) {
                return self.keep_orphan(ctx, instance);
            }
            if ctx.holdings.pinned(instance).next().is_some() {
                let record = Record::Pinned { instance: instance.clone(), states: List::new() };
                ctx.persist(record, Purpose::Memory);
            }
            return self.keep(ctx, instance, Vec::new());
        };
        let row = row.clone();
        ctx.holdings.record_seen(instance, generation);
        self.pin_abandoned_state(ctx, &row);
        let mut wanted = self.kept_by_source(ctx, instance);
        wanted.push(row.base);
        wanted.extend(ctx.holdings.pinned(instance));
        let is_locked = ctx.holdings.is_locked(instance);
        wanted.extend(ctx.holdings.own(instance).next_back().filter(|_| is_locked));
        wanted.extend(older);
        wanted.extend(ctx.holdings.start_of(&row));
        // Keep the last two states of the present and the previous epoch. If the newest state cannot be used, there is
        // another. And the first state of a new epoch comes as a delta to a state of the previous epoch.
        let follows = |id: &CheckpointId| id.epoch == row.epoch || id.epoch == row.previous;
        wanted.extend(ctx.holdings.own(instance).rev().filter(follows).take(2));
        if !row.ready || row.lost {
            // No other board could take over, or none has the base. The states here may be the only ones
            // left.
            wanted.extend(ctx.holdings.own(instance).rev().take(UNPROTECTED_KEPT));
        }
        self.keep(ctx, instance, wanted);
    }
}

impl Copies {
    /// A mesh that was recovered by force does not know this instance. No operator removed it, so its newest
    /// state stays. `recover SERVICE --from` this board can start from it.
    fn keep_orphan(&self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(newest) = ctx.holdings.own(instance).next_back() else { return };
        if ctx.holdings.pinned(instance).all(|id| id != newest) {
            ctx.event(Event::Orphaned { instance: instance.to_string() });
            Self::pin(ctx, instance, newest);
        }
        let pinned: Vec<CheckpointId> = ctx.holdings.pinned(instance).collect();
        self.keep(ctx, instance, pinned);
    }

    /// An operator started the instance from an older state (`restore`), or recovered the mesh without the
    /// newest one. The newest state here may still be wanted, so it is pinned.
    fn pin_abandoned_state(&self, ctx: &mut CallContext<'_>, row: &Row) {
        let instance = row.instance();
        let before = |id: &CheckpointId| row.is_rewound() && id.epoch < row.epoch && *id > row.base;
        let is_later_epoch = |id: &CheckpointId| id.epoch > row.epoch;
        let newest = ctx.holdings.own(&instance).rev().find(|id| before(id) || is_later_epoch(id));
        if let Some(id) = newest {
            Self::pin(ctx, &instance, id);
        }
    }

    /// Pins a state. It is then kept across restarts, until enough others are pinned.
    pub(crate) fn pin(ctx: &mut CallContext<'_>, instance: &Instance, id: CheckpointId) {
        if ctx.holdings.pin(instance, id) {
            Self::record_pins(ctx, instance);
        }
    }

    /// Writes to the journal which states are pinned.
    pub(super) fn record_pins(ctx: &mut CallContext<'_>, instance: &Instance) {
        let states = List::capped(ctx.holdings.pinned(instance));
        let record = Record::Pinned { instance: instance.clone(), states };
        ctx.persist(record, Purpose::Memory);
    }
}

/// The history of an instance that its specification wants, newest first. A board without a role in the service keeps
/// it too: it may be the only board that has it.
fn older_states(ctx: &CallContext<'_>, instance: &Instance) -> Vec<CheckpointId> {
    let row = ctx.directory.newest().and_then(|newest| newest.table.row(instance));
    let Some(row) = row else { return Vec::new() };
    match ctx.specs.get(&row.spec) {
        Some(spec) if spec.has_default_history() => {
            history(ctx.holdings.dated(instance), DEFAULT_HISTORY)
        }
        Some(spec) => history(ctx.holdings.dated(instance), spec.later.keep_states),
        // An operator has changed the specification. The new one may be in transit, and boards without a role in the
        // service never get it.
        None => ctx.holdings.own(instance).rev().collect(),
    }
}

/// Whether an instance has no row because the mesh was recovered by force, and not because an operator
/// removed it. Within one generation only an operator can have removed it. If this board has seen no row
/// since its restart, the states decide: those from before the recovery stay.
fn is_orphan(ctx: &CallContext<'_>, instance: &Instance, generation: Generation) -> bool {
    match ctx.holdings.seen(instance) {
        Some(seen) => seen != generation,
        None => {
            let newest = ctx.holdings.own(instance).next_back();
            newest.is_some_and(|newest| newest.epoch < generation.first_epoch())
        }
    }
}

/// Whether `from` may give the state `id` to this board now, as far as this board knows the row.
fn is_wanted(ctx: &CallContext<'_>, instance: &Instance, id: CheckpointId, from: NodeId) -> bool {
    let me = ctx.me.id();
    let row = ctx.directory.newest().and_then(|newest| newest.table.row(instance));
    row.is_some_and(|row| {
        // Until the service starts in this epoch, the base is the newest state.
        let is_current = row.epoch == id.epoch || row.base == id;
        is_current && row.active == from && ctx.is_holder(row, me) && row.active != me
    })
}
