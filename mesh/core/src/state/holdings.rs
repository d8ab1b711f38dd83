//! Which board holds which states of each instance. Data without behaviour.
//!
//! `copies` writes it. `failover` reads it to know from which state this board could start, and whether the
//! standby holds enough.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::copy_progress::CopyProgress;
use super::lineage::{Extent, Lineage, SETBACK_SHOWN, Setback};
use super::table::{CheckpointId, Generation, Row};
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::interface::health::HealthFault;
use crate::service::order::Instance;

/// The most instances that one board runs, stands by for, or grants leases to.
pub const INSTANCES_MAX: usize = 1024;

/// After a restart, states are numbered from the incarnation shifted by this many bits. So no number is used
/// twice.
pub(crate) const INCARNATION_SHIFT: u32 = 32;

/// The most pinned states of one instance on one board.
pub const PINNED_MAX: usize = 4;

/// The states of one instance, as far as this board knows.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Holding {
    /// Complete, verified, durable states in this board's own store, and when each came there: unix seconds by
    /// the board's clock, 0 if that is not known.
    own: BTreeMap<CheckpointId, u64>,
    /// Pinned states: an operator made them with `checkpoint`, or `restore` returned to an older state.
    pinned: BTreeSet<CheckpointId>,
    /// The newest state that each of the other boards has confirmed.
    confirmed: BTreeMap<NodeId, CheckpointId>,
    /// The generation of the newest placement table that had a row for this instance, since the last restart.
    seen: Option<Generation>,
    /// Boards that cannot store states, and since when.
    unable: BTreeMap<NodeId, Time>,
    /// One of them that could store the newest state in place of its copy.
    could_replace: Option<NodeId>,
    progress: CopyProgress,
}

/// The states of all instances, as far as this board knows.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Holdings {
    instances: BTreeMap<Instance, Holding>,
    /// `failover` writes these.
    pub(crate) lineages: BTreeMap<Instance, Lineage>,
    /// Until when `status` shows each setback.
    pub(crate) setbacks: BTreeMap<Setback, Time>,
    /// The instances, by their names, whose data is on a further disk that is not well.
    pub(crate) disks: BTreeMap<String, DiskCondition>,
    /// The instances whose disk is missing.
    missing: BTreeSet<Instance>,
    /// The pinned states of instances that have no states here. They count again if those return with their disk.
    absent_pins: Held,
}

/// The condition of the further disk on which an instance has its data.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct DiskCondition {
    pub(crate) fault: Option<HealthFault>,
    pub(crate) stalled_for: Duration,
}

/// The states that a driver finds in its store at the start.
pub type Held = BTreeMap<Instance, BTreeSet<CheckpointId>>;

impl Holdings {
    /// `held` is the content of this board's store, and `pinned` the pinned part of it.
    pub fn new(held: Held, pinned: &Held) -> Self {
        let mut absent_pins = pinned.clone();
        absent_pins.retain(|instance, _| !held.contains_key(instance));
        let instances = held.into_iter().map(|(instance, own)| {
            let pins = pinned.get(&instance).into_iter().flatten();
            let pinned = pins.filter(|id| own.contains(id)).copied().collect();
            let own = own.into_iter().map(|id| (id, 0)).collect();
            (instance, Holding { own, pinned, ..Holding::default() })
        });
        Self { instances: instances.collect(), absent_pins, ..Self::default() }
    }

    /// The default value, unless the instance has its data on a further disk.
    pub(crate) fn disk_of(&self, instance: &Instance) -> DiskCondition {
        if self.disks.is_empty() {
            return DiskCondition::default();
        }
        self.disks.get(&instance.to_string()).copied().unwrap_or_default()
    }

    /// Whether the disk with the data of this instance is missing.
    pub(crate) fn lacks_disk(&self, instance: &Instance) -> bool {
        self.missing.contains(instance)
    }

    /// The states of the instance do not count until its disk returns.
    pub(crate) fn on_disk_missing(&mut self, instance: Instance) {
        if let Some(holding) = self.instances.get_mut(&instance).filter(|it| !it.own.is_empty()) {
            holding.own.clear();
            self.absent_pins.insert(instance.clone(), core::mem::take(&mut holding.pinned));
        }
        if let Some(lineage) = self.lineages.get_mut(&instance) {
            (lineage.received, lineage.exact_end) = Default::default();
        }
        self.missing.insert(instance);
    }

    pub(crate) fn on_disk_returned(&mut self, instance: &Instance, states: &[CheckpointId]) {
        self.missing.remove(instance);
        states.iter().for_each(|id| self.put(instance, *id));
        for id in self.absent_pins.remove(instance).unwrap_or_default() {
            self.pin(instance, id);
        }
    }

    /// A table of this generation has a row for the instance.
    pub(crate) fn record_seen(&mut self, instance: &Instance, generation: Generation) {
        if let Some(holding) = self.instances.get_mut(instance) {
            holding.seen = Some(generation);
        }
    }

    /// The generation of the newest table that had a row for the instance, since the last restart.
    pub fn seen(&self, instance: &Instance) -> Option<Generation> {
        self.instances.get(instance)?.seen
    }

    /// The pinned states.
    pub fn pinned(&self, instance: &Instance) -> impl Iterator<Item = CheckpointId> + '_ {
        self.instances.get(instance).into_iter().flat_map(|holding| holding.pinned.iter().copied())
    }

    /// Pins a state of this board's store. If too many are pinned, the oldest one is released. Returns
    /// whether the state is newly pinned.
    pub(crate) fn pin(&mut self, instance: &Instance, id: CheckpointId) -> bool {
        let Some(holding) = self.instances.get_mut(instance) else { return false };
        let is_new = holding.own.contains_key(&id) && holding.pinned.insert(id);
        while holding.pinned.len() > PINNED_MAX {
            holding.pinned.pop_first();
        }
        is_new
    }

    /// The states in this board's own store.
    pub fn own(&self, instance: &Instance) -> impl DoubleEndedIterator<Item = CheckpointId> + '_ {
        self.instances.get(instance).into_iter().flat_map(|holding| holding.own.keys().copied())
    }

    /// The states in this board's own store, and when each came there: unix seconds by the board's clock, 0 if
    /// that is not known.
    pub fn dated(
        &self,
        instance: &Instance,
    ) -> impl DoubleEndedIterator<Item = (CheckpointId, u64)> + '_ {
        let own = self.instances.get(instance).into_iter().flat_map(|holding| &holding.own);
        own.map(|(id, at)| (*id, *at))
    }

    /// A state of this board's store came there at this time, unix seconds.
    pub(crate) fn date(&mut self, instance: &Instance, id: CheckpointId, unix: u64) {
        let holding = self.instances.get_mut(instance);
        if let Some(at) = holding.and_then(|holding| holding.own.get_mut(&id)) {
            *at = unix;
        }
    }

    /// Instances of which this board has a state.
    pub fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|(_, h)| !h.own.is_empty()).map(|(instance, _)| instance)
    }

    /// The newest state in this board's store from which `row` may start (rule `newest-state-at-start`): a
    /// state of the row's epoch or of the epoch before it, or the base that the row names. A state older than
    /// the base does not count.
    pub fn start_of(&self, row: &Row) -> Option<CheckpointId> {
        let is_usable = |id: &CheckpointId| {
            let follows = id.epoch == row.epoch || id.epoch == row.previous;
            // `previous` is 0 after a restore, like the epoch of every uploaded state.
            let follows = follows && !id.is_given();
            *id >= row.base && (follows || *id == row.base)
        };
        self.own(&row.instance()).rev().find(is_usable)
    }

    /// The newest state in this board's store with which it could take `row` over: a state of the row's
    /// epoch, or the base. If the active has lost its state, a state of the epoch before counts too, since
    /// nothing newer exists (rule `lost-state-is-told`).
    pub fn take_from(&self, row: &Row) -> Option<CheckpointId> {
        let is_usable = |id: &CheckpointId| {
            let follows = id.epoch == row.epoch || (row.lost && id.epoch == row.previous);
            let follows = follows && !id.is_given();
            *id >= row.base && (follows || *id == row.base)
        };
        // The default value names no state.
        self.own(&row.instance()).rev().find(is_usable).filter(|id| *id != CheckpointId::default())
    }

    /// The newest state that another board has confirmed.
    pub fn confirmed(&self, instance: &Instance, by: &NodeId) -> Option<CheckpointId> {
        self.instances.get(instance)?.confirmed.get(by).copied()
    }

    /// Since when another board cannot store states. `None` if it can.
    pub fn unable_since(&self, instance: &Instance, node: &NodeId) -> Option<Time> {
        self.instances.get(instance)?.unable.get(node).copied()
    }

    pub(crate) fn progress(&self, instance: &Instance) -> Option<&CopyProgress> {
        Some(&self.instances.get(instance)?.progress)
    }

    pub(crate) fn progress_mut(&mut self, instance: &Instance) -> Option<&mut CopyProgress> {
        Some(&mut self.entry(instance)?.progress)
    }

    /// The follower has all that was written before `until`.
    pub(crate) fn record_followed(&mut self, instance: &Instance, node: NodeId, until: Time) {
        let progress = self.progress_mut(instance).and_then(|it| it.follower.as_mut());
        if let Some(progress) = progress.filter(|it| it.node == node) {
            progress.until = progress.until.max(Some(until));
        }
    }

    /// Forgets what the follower has confirmed, if its newest state is older. It may have got another card.
    pub(crate) fn check_follower(
        &mut self,
        instance: &Instance,
        node: NodeId,
        newest: CheckpointId,
    ) {
        let Some(holding) = self.instances.get_mut(instance) else { return };
        if holding.confirmed.get(&node).is_some_and(|confirmed| *confirmed > newest) {
            holding.confirmed.remove(&node);
            holding.progress.follower.iter_mut().for_each(|progress| progress.until = None);
        }
    }

    /// A transfer to `node` is at work. That counts for all instances, because their transfers wait for each other.
    pub(crate) fn record_sending(&mut self, node: &NodeId, now: Time) {
        let awaited =
            self.instances.values_mut().filter_map(|it| it.progress.awaited.get_mut(node));
        awaited.for_each(|it| it.sent_at = now);
    }

    /// Records that another board cannot store states. Returns whether this is new.
    pub(crate) fn record_unable(&mut self, instance: &Instance, node: NodeId, now: Time) -> bool {
        let Some(holding) = self.entry(instance) else { return false };
        let is_new = !holding.unable.contains_key(&node);
        holding.unable.entry(node).or_insert(now);
        is_new
    }

    /// Records whether a board that cannot store a state could do so in place of its copy.
    pub(crate) fn record_could_replace(&mut self, instance: &Instance, node: NodeId, could: bool) {
        let Some(holding) = self.entry(instance) else { return };
        let other = holding.could_replace.filter(|it| *it != node);
        holding.could_replace = could.then_some(node).or(other);
    }

    /// Whether a board can store the newest state only in place of its copy.
    pub(crate) fn must_replace_copy(&self, instance: &Instance, node: NodeId) -> bool {
        let holding = self.instances.get(instance);
        holding.is_some_and(|it| it.could_replace == Some(node) && it.unable.contains_key(&node))
    }

    /// Forgets that some boards could not store states: they may have free space now.
    pub(crate) fn forget_unable(&mut self, instance: &Instance, of: impl Fn(&NodeId) -> bool) {
        if let Some(holding) = self.instances.get_mut(instance) {
            holding.unable.retain(|node, _| !of(node));
        }
    }

    /// A state is complete in this board's store.
    pub(crate) fn put(&mut self, instance: &Instance, id: CheckpointId) {
        if let Some(holding) = self.entry(instance) {
            holding.own.entry(id).or_default();
        }
    }

    /// These states are not in this board's store, or cannot be read. Returns those that counted as held,
    /// oldest first, and whether one of them was pinned.
    pub(crate) fn take(
        &mut self,
        instance: &Instance,
        states: &[CheckpointId],
    ) -> (BTreeSet<CheckpointId>, bool) {
        let Some(holding) = self.instances.get_mut(instance) else { return Default::default() };
        let pinned = holding.pinned.len();
        holding.pinned.retain(|id| !states.contains(id));
        let taken = holding.own.keys().copied().filter(|id| states.contains(id)).collect();
        holding.own.retain(|id, _| !states.contains(id));
        (taken, holding.pinned.len() < pinned)
    }

    /// Another board has confirmed a state. Returns whether it is newer than the one it confirmed earlier.
    pub(crate) fn confirm(&mut self, instance: &Instance, by: NodeId, id: CheckpointId) -> bool {
        let Some(holding) = self.entry(instance) else { return false };
        let newer = holding.confirmed.get(&by).is_none_or(|known| *known < id);
        if newer {
            holding.unable.remove(&by);
            holding.confirmed.insert(by, id);
        }
        newer
    }

    /// Forgets all states of an instance except these.
    pub(crate) fn keep(&mut self, instance: &Instance, states: &[CheckpointId]) {
        if let Some(holding) = self.instances.get_mut(instance) {
            holding.own.retain(|id, _| states.contains(id));
            holding.pinned.retain(|id| states.contains(id));
        }
    }

    /// Forgets what other boards confirmed, because a new epoch has begun.
    pub(crate) fn forget_confirmed(&mut self, instance: &Instance) {
        if let Some(holding) = self.instances.get_mut(instance) {
            holding.confirmed.clear();
            holding.unable.clear();
            let follower = holding.progress.follower;
            holding.progress = CopyProgress { follower, ..CopyProgress::default() };
        }
    }

    /// Forgets instances that no longer exist and of which this board has no state.
    pub(crate) fn retain(&mut self, exists: impl Fn(&Instance) -> bool) {
        self.instances.retain(|instance, holding| !holding.own.is_empty() || exists(instance));
    }

    /// The lineage of an instance, which is created if there is space.
    pub(crate) fn lineage(&mut self, instance: &Instance) -> Option<&mut Lineage> {
        let fits = self.lineages.len() < INSTANCES_MAX || self.lineages.contains_key(instance);
        fits.then(|| self.lineages.entry(instance.clone()).or_default())
    }

    /// How much of an instance's data this board has.
    pub(crate) fn extent(&self, instance: &Instance) -> Extent {
        let newest = self.own(instance).next_back().unwrap_or_default();
        self.lineages.get(instance).unwrap_or(&Lineage::default()).extent(newest)
    }

    /// See [`Lineage::floor`].
    pub(crate) fn floor(&self, instance: &Instance, epoch: Epoch) -> Option<u64> {
        self.lineages.get(instance)?.floor(epoch)
    }

    /// See [`Lineage::is_locked`].
    pub(crate) fn is_locked(&self, instance: &Instance) -> bool {
        self.lineages.get(instance).is_some_and(|it| it.is_locked)
    }

    /// Whether this board lacks writes of the row's epoch that it has confirmed (rule `old-standby-is-not-ready`).
    pub(crate) fn is_outdated(&self, row: &Row) -> bool {
        let lacks = self.lineages.get(&row.instance()).and_then(|it| it.note.lacks);
        lacks.is_some_and(|lacks| lacks > self.extent(&row.instance()).end)
    }

    pub(crate) fn record_setback(&mut self, setback: Setback, now: Time) {
        if self.setbacks.len() < INSTANCES_MAX {
            self.setbacks.insert(setback, now + SETBACK_SHOWN);
        }
    }

    fn entry(&mut self, instance: &Instance) -> Option<&mut Holding> {
        if self.instances.len() >= INSTANCES_MAX && !self.instances.contains_key(instance) {
            return None;
        }
        Some(self.instances.entry(instance.clone()).or_default())
    }
}
