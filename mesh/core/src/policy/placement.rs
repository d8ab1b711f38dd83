//! Placement: which board runs an instance, and which one stands by. Pure functions.
//!
//! A board must be up, have no fault, meet the requirements of the service, and have capacity. Of the boards that fit, the
//! one with the lowest `Rank` is chosen. A hash decides between equal boards, so services spread evenly and every board would
//! choose alike. See `docs/design/placement.md`.

mod fitness;
mod legacy;
mod refusals;

use core::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use self::fitness::Requirements;
pub(crate) use self::fitness::{can_follow, meets_conditions};
pub use self::legacy::{choose_active, choose_standby};
use self::refusals::{Refusal, Refusals};
use super::capacity::{Capacity, Load, Loads};
use super::paths::{is_metered, is_relayed};
use super::protection::{Protection, formats_fit};
use super::sites::{are_apart, site};
use crate::base::id::NodeId;
use crate::service::order::Instance;
use crate::service::placement::Need;
use crate::service::spec::{Fsync, ServiceSpec};
use crate::state::directory::Directory;
use crate::state::members::{Member, Members};
use crate::state::specs::Specs;
use crate::state::table::{Row, Table};
use crate::trust::record::{Class, Name};
use crate::wire::{WIRE_LOG, WIRE_PLACES};

/// Why no board fits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoCapacity {
    /// How many boards failed at which condition: `2 full, 1 drained`.
    pub reasons: String,
}

#[doc(hidden)]
pub use self::NoCapacity as NoRoom;

/// All that placement knows of the mesh. A caller puts its own decisions in, so that the next choice counts them.
#[derive(Clone)]
pub(crate) struct Placer<'a> {
    pub(crate) members: &'a Members,
    pub(super) specs: &'a Specs,
    directory: &'a Directory,
    table: &'a Table,
    master: NodeId,
    /// The instances that are not stopped.
    rows: BTreeMap<Instance, (Row, Need)>,
    loads: Loads,
    /// Sleeping boards that count as awake, to see what they would be good for.
    pub(super) assumed_awake: BTreeSet<NodeId>,
}

/// Whether a new active may use the capacity that a board keeps for takeovers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spare {
    Kept,
    /// For an instance whose boards have died: that is what the capacity is for.
    Usable,
}

/// How good a board is for an instance. The lowest one is the best, and an earlier field counts more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    pub(super) is_metered: bool,
    /// Only for an instance with a follower: whether its standby would have to be at another site.
    pub(super) is_alone_at_site: bool,
    /// Whether another service uses one of the instance's fixed ports on the board.
    pub(super) has_port_taken: bool,
    /// The number of other instances of the same service on the board.
    pub(super) siblings: usize,
    /// The distance from the service that `place.near` names: 0 is the same board, 1 the same site, 2 elsewhere.
    pub(super) distance: u8,
    /// Only for a heavy instance.
    pub(super) class: Option<Reverse<Class>>,
    /// A board that could sleep gets work last.
    pub(super) can_sleep: bool,
    /// The part of the board that is in use, millionths.
    pub(super) share: u64,
}

impl<'a> Placer<'a> {
    /// The mesh as the newest placement table has it. None before a master has sent one.
    pub(crate) fn of(
        members: &'a Members,
        specs: &'a Specs,
        directory: &'a Directory,
    ) -> Option<Self> {
        let newest = directory.newest()?;
        Some(Self::new((members, specs, directory), &newest.table, newest.master))
    }

    fn new(
        (members, specs, directory): (&'a Members, &'a Specs, &'a Directory),
        table: &'a Table,
        master: NodeId,
    ) -> Self {
        let (rows, loads, assumed_awake) = Default::default();
        let mut placer =
            Self { members, specs, directory, table, master, rows, loads, assumed_awake };
        table.rows.iter().for_each(|row| placer.put(row.clone()));
        placer
    }

    /// Counts a row, in place of the earlier row of its instance.
    pub(crate) fn put(&mut self, row: Row) {
        let instance = row.instance();
        self.remove(&instance);
        if !row.retiring {
            let need = self.need(&instance, self.specs.get(&row.spec));
            self.loads.add(&row, need);
            self.rows.insert(instance, (row, need));
        }
    }

    /// Takes an instance out. Do this before a board is chosen for it.
    pub(crate) fn remove(&mut self, instance: &Instance) {
        if let Some((row, need)) = self.rows.remove(instance) {
            self.loads.remove(&row, need);
        }
    }

    /// Inspects the mesh as it would be without an instance.
    pub(crate) fn without<R>(
        &mut self,
        instance: &Instance,
        inspect: impl FnOnce(&Self) -> R,
    ) -> R {
        let row = self.rows.get(instance).map(|(row, _)| row.clone());
        self.remove(instance);
        let seen = inspect(self);
        row.into_iter().for_each(|row| self.put(row));
        seen
    }

    /// Makes boards keep capacity for as many board failures as a new specification asks for.
    pub(crate) fn keep_spare_for(&mut self, spec: &ServiceSpec) {
        self.loads.keep_spare_for(Need::of(spec, 0));
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = &(Row, Need)> {
        self.rows.values()
    }

    /// The instances of one service.
    pub(crate) fn rows_of(&self, service: &str) -> impl Iterator<Item = &Row> {
        let instance = |ordinal| Instance { service: Name::capped(service), ordinal };
        self.rows.range(instance(0)..=instance(u16::MAX)).map(|(_, (row, _))| row)
    }

    pub(super) fn protection(&self) -> Protection<'a> {
        Protection { members: self.members, specs: self.specs, directory: self.directory }
    }

    pub(crate) fn loads(&self) -> &Loads {
        &self.loads
    }

    /// What an instance needs. One that has never run is expected to use as much as the first one of its service.
    pub(crate) fn need(&self, instance: &Instance, spec: Option<&ServiceSpec>) -> Need {
        let first = || self.directory.need(&Instance { ordinal: 0, ..instance.clone() });
        let reported = self.directory.need(instance).or_else(first).unwrap_or_default();
        spec.map_or(reported, |spec| Need::of(spec, reported.measured_mib))
    }

    /// The best board to run an instance, apart from the boards in `silent`.
    ///
    /// # Errors
    /// No board fits, and why.
    pub(crate) fn active(
        &self,
        (instance, spec): (&Instance, &ServiceSpec),
        silent: &BTreeSet<NodeId>,
        spare: Spare,
    ) -> Result<NodeId, NoCapacity> {
        let choice = Choice::new(self, instance, spec);
        let rank = |node: &NodeId, member: &Member| {
            let mut rank = choice.rank(node, member, self.loads.own(node));
            // The board is the standby of a sibling with the same fixed port. That sibling would need another standby.
            rank.has_port_taken |= choice.has_fixed_port() && choice.standing_by.contains(node);
            (choice.has_no_partner(node, member), rank, *node == self.master, tie(instance, node))
        };
        let chosen =
            choice.best(silent, |node, member| choice.full_for_active(node, member, spare), rank);
        chosen.or_else(|no_capacity| {
            choice.last_resort(silent, |node| self.loads.own(node), rank).ok_or(no_capacity)
        })
    }

    /// The best board to stand by for `row`, apart from the row's active, standby and future standby.
    ///
    /// # Errors
    /// No board fits, and why.
    pub(crate) fn standby(
        &self,
        (row, spec): (&Row, &ServiceSpec),
        silent: &BTreeSet<NodeId>,
    ) -> Result<NodeId, NoCapacity> {
        let instance = row.instance();
        let mut choice = Choice::new(self, &instance, spec).beside(&row.active);
        choice.skipped = [Some(row.active), row.standby, row.fill].into_iter().flatten().collect();
        if matches!(spec.fsync(), Some(Fsync::Standby | Fsync::Strict)) {
            // An older board cannot receive the write log, so it would never become ready.
            choice.skipped.extend(self.members.below(WIRE_LOG).map(|it| it.record.node));
        }
        let avoids_master = !voters_support(self.members, self.table, &row.active);
        // A ready row without a standby is a trial of all boards, in which the present standby must be able to win.
        let is_needed = row.standby.is_some() || !row.ready;
        let follower = self.table.named_follower(row).filter(|_| is_needed);
        let rank = |node: &NodeId, member: &Member| {
            let rank = choice.rank(node, member, self.loads.after_death(node, &row.active));
            let is_master = *node == self.master;
            let path = (
                spec.state.is_some() && !self.protection().reads_data(row, node),
                // Each fsync waits for the standby, so the third copy is the one at another site.
                spec.wants_follower() && are_apart(self.members, [&row.active, node]),
                rank.is_metered,
                is_master && avoids_master,
                is_relayed(self.members, [&row.active, node]),
                // The follower needs only the difference.
                follower.is_some_and(|follower| follower != *node),
            );
            let standing_by =
                self.loads.inherited(node).map(|(_, load)| load.instances).sum::<u64>();
            (path, rank, standing_by, is_master, tie(&instance, node))
        };
        let chosen = choice.best(
            silent,
            |node, member| choice.full_for_standby(node, member, row.active),
            rank,
        );
        let load = |node: &NodeId| self.loads.after_death(node, &row.active);
        chosen.or_else(|no_capacity| choice.last_resort(silent, load, rank).ok_or(no_capacity))
    }

    /// Checks whether one board could run an instance.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check_active(
        &self,
        (instance, spec): (&Instance, &ServiceSpec),
        (from, to): (&NodeId, &NodeId),
    ) -> Result<(), NoCapacity> {
        let mut choice = Choice::new(self, instance, spec).beside(from);
        choice.skipped =
            self.members.up().map(|(node, _)| *node).filter(|node| node != to).collect();
        let full =
            |node: &NodeId, member: &Member| choice.full_for_active(node, member, Spare::Kept);
        choice.best(&BTreeSet::new(), full, |_, _| ()).map(drop)
    }

    /// Checks only whether the active of `row` has the capacity for this specification.
    ///
    /// # Errors
    /// What it lacks.
    pub(crate) fn check_capacity(&self, row: &Row, spec: &ServiceSpec) -> Result<(), NoCapacity> {
        let choice = Choice::new(self, &row.instance(), spec);
        let Some(member) = self.members.get(&row.active) else { return Ok(()) };
        let Some(refusal) = choice.full_for_active(&row.active, member, Spare::Kept) else {
            return Ok(());
        };
        let mut refusals = Refusals::default();
        refusals.add(member, refusal);
        Err(refusals.explain(choice.need))
    }

    /// Whether an instance could begin again on any board.
    pub(super) fn is_without_data(&self, row: &Row) -> bool {
        self.specs.get(&row.spec).is_some_and(|spec| spec.state.is_none())
            || self.directory.serving(&row.instance()).is_some_and(|it| it.later.without_data)
    }

    /// Whether a board meets the requirements of a service.
    pub(crate) fn is_fit(&self, spec: &ServiceSpec, node: &NodeId) -> bool {
        self.members
            .get(node)
            .is_none_or(|member| Requirements::of(spec, None).unfit(member).is_none())
    }

    /// Whether a standby could not run all that it would take over, and would lack less without this row.
    pub(crate) fn overbooks(&mut self, row: &Row, standby: &NodeId) -> bool {
        let Some(capacity) = self.members.get(standby).map(|it| Capacity::of(&it.record)) else {
            return false;
        };
        let lacks = |placer: &Self| {
            capacity.lacks(placer.loads.own(standby) + placer.loads.kept(standby, None))
        };
        let (before, is_cause) =
            (lacks(self), capacity.lacks(self.loads.after_death(standby, &row.active)).is_some());
        before.is_some() && (is_cause || self.without(&row.instance(), lacks) != before)
    }

    /// Whether a board has the capacity to stand by for `row`, which is taken out.
    pub(crate) fn can_stand_by(&self, (row, spec): (&Row, &ServiceSpec), node: &NodeId) -> bool {
        let choice = Choice::new(self, &row.instance(), spec);
        self.members
            .get(node)
            .is_some_and(|member| choice.full_for_standby(node, member, row.active).is_none())
    }

    /// How good a board is for an instance that is taken out, as if the instance ran there.
    pub(super) fn rank(
        &self,
        (instance, spec): (&Instance, &ServiceSpec),
        node: &NodeId,
    ) -> Option<Rank> {
        let choice = Choice::new(self, instance, spec);
        Some(choice.rank(node, self.members.get(node)?, self.loads.own(node) + choice.need.into()))
    }
}

/// Whether the voters can keep the services of a board alive without a master (rule `voters-extend-lease`). Otherwise the master's
/// board is a bad standby: after its death, nobody could renew the lease.
pub(crate) fn voters_support(members: &Members, table: &Table, active: &NodeId) -> bool {
    let knows = |node| members.get(node).is_some_and(|it| it.record.board.wire.1 >= WIRE_PLACES);
    table.voters.len() > 1 && table.voters.iter().chain([active]).all(knows)
}

/// The choice of a board for one instance.
struct Choice<'a> {
    placer: &'a Placer<'a>,
    spec: &'a ServiceSpec,
    requirements: Requirements<'a>,
    need: Need,
    /// Boards that are no candidates, and need no explanation.
    skipped: BTreeSet<NodeId>,
    /// How many other instances of the service each board runs.
    siblings: BTreeMap<NodeId, usize>,
    /// The standbys of these instances.
    standing_by: BTreeSet<NodeId>,
    /// The boards on which other services have one of its fixed ports.
    port_taken: BTreeSet<NodeId>,
    /// The boards of the service that it should be near.
    near: BTreeSet<NodeId>,
}

impl<'a> Choice<'a> {
    fn new(placer: &'a Placer<'a>, instance: &Instance, spec: &'a ServiceSpec) -> Self {
        let others =
            || placer.rows_of(&instance.service).filter(|row| row.ordinal != instance.ordinal);
        let mut siblings = BTreeMap::new();
        others().for_each(|row| *siblings.entry(row.active).or_default() += 1);
        let fixed = spec.ports.iter().map(|port| port.port).filter(|port| *port != 0);
        let users = fixed.flat_map(|port| {
            let has = move |spec: &ServiceSpec| spec.ports.iter().any(|it| it.port == port);
            let rows = placer.rows().map(|(row, _)| row).filter(|row| row.service != spec.name);
            rows.filter(move |row| placer.specs.get(&row.spec).is_some_and(has))
        });
        Self {
            placer,
            spec,
            requirements: Requirements::of(spec, None),
            need: placer.need(instance, Some(spec)),
            skipped: BTreeSet::new(),
            siblings,
            standing_by: others().filter_map(|row| row.standby).collect(),
            port_taken: users.map(|row| row.active).collect(),
            near: placer.rows_of(&spec.later.placement.near).map(|row| row.active).collect(),
        }
    }

    /// Also requires compatibility with `node`, from which the state comes.
    fn beside(mut self, node: &NodeId) -> Self {
        if let Some(member) = self.placer.members.get(node) {
            self.requirements = self.requirements.of_partner(&member.record.board);
        }
        self
    }

    fn has_fixed_port(&self) -> bool {
        self.spec.ports.iter().any(|port| port.port != 0)
    }

    /// Whether no other board could read the data of the service, or restore its captured process memory.
    fn has_no_partner(&self, node: &NodeId, member: &Member) -> bool {
        let beside = self.requirements.of_partner(&member.record.board);
        let mut others = self
            .placer
            .members
            .up()
            .filter(|(other, it)| *other != node && !it.record.board.is_witness());
        if self.requirements.keeps_memory {
            return others.all(|(_, other)| beside.unfit(other).is_some());
        }
        let arch = &member.record.board.arch;
        self.spec.state.is_some()
            && !others.any(|(_, other)| formats_fit(arch, &other.record.board.arch))
    }

    fn rank(&self, node: &NodeId, member: &Member, load: Load) -> Rank {
        let members = self.placer.members;
        let own_site = site(members, node);
        let is_same_site = |other: &NodeId| own_site.is_some() && site(members, other) == own_site;
        let is_neighbour = |(other, it): (&NodeId, &Member)| {
            other != node && !it.record.board.is_witness() && site(members, other) == own_site
        };
        let distance = |other: &NodeId| {
            u8::from(other != node) + u8::from(other != node && !is_same_site(other))
        };
        Rank {
            is_metered: is_metered(members, node),
            is_alone_at_site: self.spec.wants_follower() && !members.up().any(is_neighbour),
            has_port_taken: self.port_taken.contains(node),
            siblings: self.siblings.get(node).copied().unwrap_or_default(),
            distance: self.near.iter().map(distance).min().unwrap_or_default(),
            class: self.need.is_heavy.then_some(Reverse(member.record.board.class)),
            can_sleep: member.record.can_sleep(),
            share: Capacity::of(&member.record).share(load),
        }
    }

    fn full_for_active(&self, node: &NodeId, member: &Member, spare: Spare) -> Option<Refusal> {
        let loads = &self.placer.loads;
        let kept = if spare == Spare::Kept { loads.kept(node, None) } else { Load::default() };
        full(member, loads.own(node) + kept + self.need.into(), kept)
    }

    fn full_for_standby(&self, node: &NodeId, member: &Member, active: NodeId) -> Option<Refusal> {
        let loads = &self.placer.loads;
        let kept = loads.kept(node, Some((active, self.need.into())));
        full(member, loads.own(node) + kept, kept - self.need.into())
    }

    /// The last resort for a service that reserves nothing: any board that would run no more instances than its class
    /// has slots. So measured memory alone never excludes a small board from all work.
    fn last_resort<R: Ord>(
        &self,
        silent: &BTreeSet<NodeId>,
        load: impl Fn(&NodeId) -> Load,
        rank: impl Fn(&NodeId, &Member) -> R,
    ) -> Option<NodeId> {
        let is_modest = self.need.reserved_mib == 0 && !self.need.is_heavy;
        let busy = |node: &NodeId, member: &Member| {
            let is_below = load(node).instances < Capacity::of(&member.record).slots;
            (!is_below).then(|| Refusal::Unfit(String::new()))
        };
        is_modest.then(|| self.best(silent, busy, rank).ok()).flatten()
    }

    /// The board with the lowest rank among those that fit.
    fn best<R: Ord>(
        &self,
        silent: &BTreeSet<NodeId>,
        full: impl Fn(&NodeId, &Member) -> Option<Refusal>,
        rank: impl Fn(&NodeId, &Member) -> R,
    ) -> Result<NodeId, NoCapacity> {
        let Placer { members, table, assumed_awake, .. } = self.placer;
        let mut refusals = Refusals::default();
        let assumed = assumed_awake.iter().filter(|node| !members.is_up(node));
        let candidates =
            members.up().chain(assumed.filter_map(|node| Some((node, members.get(node)?))));
        let candidates = candidates
            .filter(|(node, it)| !self.skipped.contains(node) && !it.record.board.is_witness());
        let fit = candidates.filter(|(node, member)| {
            let has_port = self.has_fixed_port() && self.siblings.contains_key(node);
            let unavailable = (table.is_drained(node).then_some("drained"))
                .or(table.is_leaving(node).then_some("leaving"))
                .or((table.is_resting(node) && !assumed_awake.contains(node))
                    .then_some("going to sleep"))
                .or(members.fault(node).map(|_| "sick"))
                .or(silent.contains(node).then_some("silent"))
                .or(has_port
                    .then_some("with another instance on its fixed port (use `publish` instead)"));
            let unfit = self.requirements.unfit(member).or(unavailable.map(str::to_owned));
            let refusal = unfit.map(Refusal::Unfit).or_else(|| full(node, member));
            refusal.map(|refusal| refusals.add(member, refusal)).is_none()
        });
        // A board that recovers from a fault is better than none (rule `recover-before-work`).
        let best = fit.min_by_key(|(node, member)| (members.is_sick(node), rank(node, member)));
        best.map(|(node, _)| *node).ok_or_else(|| refusals.explain(self.need))
    }
}

fn full(member: &Member, load: Load, kept: Load) -> Option<Refusal> {
    let (resource, missing) = Capacity::of(&member.record).lacks(load)?;
    Some(Refusal::Full { resource, missing, kept_mib: kept.memory_mib })
}

pub(super) fn tie(instance: &Instance, node: &NodeId) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(instance.service.as_bytes());
    hasher.update(&instance.ordinal.to_le_bytes());
    hasher.update(&node.0);
    let mut tie = [0; 8];
    tie.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    tie
}

/// Whether the present boards of `row` can capture and restore the process memory of a service, if `spec` wants that.
///
/// # Errors
/// The board that cannot, and why.
pub fn keeps_memory(row: &Row, spec: &ServiceSpec, members: &Members) -> Result<(), NoCapacity> {
    let wanted =
        Requirements::of(spec, members.get(&row.active).map(|active| &active.record.board));
    let boards = [Some(row.active), row.standby, row.fill].into_iter().flatten();
    for member in boards.filter_map(|node| members.get(&node)) {
        if let Some(why) = wanted.loses_memory(&member.record.board) {
            return Err(NoCapacity {
                reasons: format!("it is on {}, a board {why}", member.record.name),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
