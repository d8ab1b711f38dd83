//! Which boards may sleep, which sleeping board (sleeper) the mesh needs, and which boards can switch the power of a
//! board. Pure functions.
//!
//! One search answers both questions: a board may sleep only if the mesh would not wake it again.

use core::net::{IpAddr, Ipv4Addr};
use std::collections::{BTreeMap, BTreeSet};

use super::growth;
use super::paths::{ip_in, is_private, relays};
use super::placement::{Placer, Spare};
use crate::base::id::NodeId;
use crate::service::spec::ServiceSpec;
use crate::state::members::{Member, Members};
use crate::state::power::Cause;
use crate::state::table::{Row, Table, VOTERS_MAX};
use crate::trust::record::{Name, NodeRecord};

/// The number of boards that must be able to wake a board that sleeps without an order. One of them may be the board that dies.
const WAKERS_MIN: usize = 2;

/// Why a board must stay awake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Indispensable {
    NoHook,
    OnlyByOrder,
    /// It runs this instance.
    Runs(String),
    /// Its CPU use has not been low enough for long enough.
    Busy {
        percent: u8,
        seconds: u32,
    },
    NoWaker,
    OneWaker,
    /// Too few other boards can wake this sleeper.
    LastWaker(String),
    Relay,
    /// Only this number of other boards could vote.
    Voters(usize),
    Instance(String),
}

/// The mesh as the master sees it. Boards that are being woken count as awake.
#[derive(Clone)]
pub(crate) struct PowerPlanner<'a> {
    placer: Placer<'a>,
    table: &'a Table,
    /// Boards that are up, but must not be relied on.
    silent: BTreeSet<NodeId>,
    /// The boards that were of no use for a placement table row lately.
    useless: &'a dyn Fn(&Row) -> Vec<NodeId>,
}

impl<'a> PowerPlanner<'a> {
    pub(crate) fn new(
        mut placer: Placer<'a>,
        table: &'a Table,
        silent: BTreeSet<NodeId>,
        useless: &'a dyn Fn(&Row) -> Vec<NodeId>,
    ) -> Self {
        placer.assumed_awake =
            table.power.iter().filter(|it| it.is_waking()).map(|it| it.node).collect();
        Self { placer, table, silent, useless }
    }

    /// The first of the `sleepers` that the mesh needs, and for what (rule `wake-for-wanted`).
    pub(crate) fn wanted(mut self, sleepers: &[NodeId]) -> Option<(NodeId, Cause)> {
        let named = sleepers.iter().find_map(|node| {
            let row = self.table.rows.iter().find(|row| row.needs(node))?;
            Some((*node, Cause::Named(name_of(row))))
        });
        let (members, voters) = (self.placer.members, self.voters());
        let voter = sleepers.iter().find(|node| members.get(node).is_some_and(can_vote));
        let voter = voter.filter(|_| voters < VOTERS_MAX);
        named
            .or(voter.map(|node| (*node, Cause::Voters(voters as u8))))
            .or_else(|| self.wanted_by_rows(sleepers))
    }

    /// Places new instances in a dry run. Returns the ordinal of the first one that needs a board which is not up yet, and the
    /// `sleepers` to wake.
    pub(crate) fn wanted_to_grow(
        mut self,
        (rows, spec): (impl Iterator<Item = Row>, &ServiceSpec),
        without: &BTreeSet<NodeId>,
        sleepers: &[NodeId],
    ) -> (Option<u16>, Vec<NodeId>) {
        self.placer.keep_spare_for(spec);
        let mut waking = core::mem::take(&mut self.placer.assumed_awake);
        let mut first = None;
        for row in rows {
            // As few boards as possible are woken.
            let with = |more: &[NodeId]| waking.iter().chain(more).copied().collect();
            let tries = [BTreeSet::new(), with(&[])].into_iter();
            let tries = tries.chain(sleepers.chunks(1).chain([sleepers]).map(with));
            let mut shared = None;
            let place = |assumed| {
                self.placer.assumed_awake = assumed;
                let placed = growth::place(&self.placer, (&row, spec), without).ok()?;
                // For a shard, a sleeper is a free board.
                if spec.later.placement.is_sharded && growth::has_role(&self.placer, &placed.active)
                {
                    shared.get_or_insert(placed);
                    return None;
                }
                Some(placed)
            };
            let Some(placed) = { tries }.find_map(place).or(shared) else { break };
            let is_absent =
                |it: &NodeId| !self.placer.members.is_up(it) || self.table.is_resting(it);
            for node in placed.boards().filter(is_absent) {
                first.get_or_insert(placed.ordinal);
                waking.insert(node);
            }
            self.placer.put(placed);
        }
        (first, sleepers.iter().copied().filter(|it| waking.contains(it)).collect())
    }

    /// Checks that without that board the mesh would keep its voters and relays, and could survive a failure (rule
    /// `sleep-keeps-spares`).
    pub(crate) fn can_spare(mut self, node: NodeId, cause: &Cause) -> Result<(), Indispensable> {
        let members = self.placer.members;
        let member = members.get(&node).filter(|it| it.record.can_sleep());
        let member = member.ok_or(Indispensable::NoHook)?;
        // A board that is still waking may never come up.
        self.placer.assumed_awake.clear();
        self.silent.insert(node);
        let wakers_min = if *cause == Cause::Ordered { 1 } else { WAKERS_MIN };
        match self.wakers(member).len() {
            0 => return Err(Indispensable::NoWaker),
            wakers if wakers < wakers_min => return Err(Indispensable::OneWaker),
            _ => {}
        }
        let sleepers = self.table.power.iter().filter(|it| it.is_asleep() && it.node != node);
        let depends = |it: &&Member| {
            can_wake(members, member, it).is_some() && self.wakers(it).len() < wakers_min
        };
        if let Some(other) = sleepers.filter_map(|it| members.get(&it.node)).find(depends) {
            return Err(Indispensable::LastWaker(other.record.name.to_string()));
        }
        if relays(members, &self.table.voters).contains(&node) {
            return Err(Indispensable::Relay);
        }
        if self.voters() < VOTERS_MAX {
            return Err(Indispensable::Voters(self.voters()));
        }
        self.reassign_roles(node).map_err(|instance| Indispensable::Instance(instance.to_string()))
    }

    /// Whether a board that sleeps could run an instance of a service.
    pub(crate) fn has_capacity(&mut self, spec: &ServiceSpec, node: NodeId) -> bool {
        let instance = crate::service::order::Instance { service: spec.name.clone(), ordinal: 0 };
        let others = self.placer.members.up().map(|(it, _)| *it).filter(|it| *it != node).collect();
        let waking = core::mem::replace(&mut self.placer.assumed_awake, [node].into());
        let fits = self.placer.active((&instance, spec), &others, Spare::Kept).is_ok();
        self.placer.assumed_awake = waking;
        fits
    }

    /// The boards that could wake this one, the best one first.
    pub(crate) fn wakers(&self, sleeper: &Member) -> Vec<NodeId> {
        let members = self.placer.members;
        let capable =
            self.awake().filter_map(|it| Some((can_wake(members, it, sleeper)?, it.record.node)));
        let mut capable: Vec<_> =
            capable.filter(|(_, node)| *node != sleeper.record.node).collect();
        capable.sort_by_key(|(method, _)| *method);
        capable.into_iter().map(|(_, node)| node).collect()
    }

    /// The boards that could power-cycle `board`.
    pub(crate) fn cyclers(&self, board: &NodeRecord) -> Vec<&'a Member> {
        let can = |it: &&Member| it.record.node != board.node && can_cycle(&it.record, board);
        self.awake().filter(can).collect()
    }

    /// The boards that are up, and stay so.
    fn awake(&self) -> impl Iterator<Item = &'a Member> {
        let stays = |node: &NodeId| !self.silent.contains(node) && !self.table.is_resting(node);
        self.placer.members.up().filter(move |(node, _)| stays(node)).map(|(_, member)| member)
    }

    fn is_usable(&self, node: &NodeId) -> bool {
        self.placer.assumed_awake.contains(node)
            || self.placer.members.is_up(node)
                && !self.silent.contains(node)
                && !self.table.is_draining_or_leaving(node)
    }

    /// How many boards could vote.
    fn voters(&self) -> usize {
        self.placer.members.iter().filter(|(node, it)| self.is_usable(node) && can_vote(it)).count()
    }

    /// Gives the roles of a board to others, in a dry run. The error is the instance for which that fails.
    fn reassign_roles(&mut self, node: NodeId) -> Result<(), Name> {
        let own = self.rows().into_iter().filter(|row| row.active == node);
        for row in own {
            let successor = row.targets().find(|it| self.is_usable(it));
            let successor =
                successor.or_else(|| self.standby_for(&row)).ok_or_else(|| name_of(&row))?;
            let spec = self.placer.specs.get(&row.spec).ok_or_else(|| name_of(&row))?;
            self.placer.remove(&row.instance());
            let fits = self.placer.check_active((&row.instance(), spec), (&node, &successor));
            fits.map_err(|_| name_of(&row))?;
            let standby = spec.later.placement.wants_standby().then_some(node);
            self.placer.put(Row { active: successor, standby, fill: None, able: None, ..row });
        }
        if let Some((_, Cause::Standby(it) | Cause::Crowded(it, _) | Cause::Capacity(it))) =
            self.wanted_by_rows(&[node])
        {
            return Err(it);
        }
        let stuck = self.placer.rows().find(|(row, _)| row.needs(&node));
        stuck.map_or(Ok(()), |(row, _)| Err(name_of(row)))
    }

    /// Places each instance and each standby on the boards that are awake, in a dry run, until one of them needs a
    /// sleeper.
    fn wanted_by_rows(&mut self, sleepers: &[NodeId]) -> Option<(NodeId, Cause)> {
        let mut seen: BTreeMap<(Name, NodeId), u8> = BTreeMap::new();
        for row in self.rows() {
            let here = seen.entry((row.service.clone(), row.active)).or_default();
            let others = core::mem::replace(here, here.saturating_add(1));
            let cause = match others {
                _ if self.is_stranded(&row) => Cause::Capacity(name_of(&row)),
                0 => continue,
                _ => Cause::Crowded(name_of(&row), others),
            };
            if let Some(active) = self.own_board_for(&row) {
                let standby = row.standby.is_some().then_some(row.active);
                self.placer.put(Row { active, standby, fill: None, able: None, ..row });
            } else if let Some(node) = self.first_that(sleepers, |it| it.own_board_for(&row)) {
                return Some((node, cause));
            }
        }
        for row in self.rows() {
            if !self.lacks_standby(&row) {
                continue;
            }
            if let Some(standby) = self.standby_for(&row) {
                self.placer.put(Row { standby: Some(standby), fill: None, able: None, ..row });
            } else if let Some(node) = self.first_that(sleepers, |it| it.standby_for(&row)) {
                return Some((node, Cause::Standby(name_of(&row))));
            }
        }
        None
    }

    fn rows(&self) -> Vec<Row> {
        self.placer.rows().map(|(row, _)| row.clone()).collect()
    }

    /// The first sleeper with which `find` succeeds.
    fn first_that(
        &mut self,
        sleepers: &[NodeId],
        find: impl Fn(&mut Self) -> Option<NodeId>,
    ) -> Option<NodeId> {
        sleepers.iter().copied().find(|node| {
            let was_silent = self.silent.remove(node);
            self.placer.assumed_awake.insert(*node);
            let is_found = find(self) == Some(*node);
            self.placer.assumed_awake.remove(node);
            self.silent.extend(was_silent.then_some(*node));
            is_found
        })
    }

    /// Whether all boards of an instance are down, and it could begin again on another one.
    fn is_stranded(&self, row: &Row) -> bool {
        self.placer.is_without_data(row) && !row.boards().any(|it| self.placer.members.is_up(&it))
    }

    fn lacks_standby(&mut self, row: &Row) -> bool {
        let Some(spec) = self.placer.specs.get(&row.spec) else { return false };
        let is_wanted = spec.later.placement.wants_standby() || !self.is_usable(&row.active);
        if !is_wanted || !self.placer.members.is_up(&row.active) && !self.is_usable(&row.active) {
            return false;
        }
        if let Some(next_standby) = row.fill.filter(|it| self.is_usable(it)) {
            self.placer.put(Row {
                standby: Some(next_standby),
                fill: None,
                able: None,
                ..row.clone()
            });
            return false;
        }
        let standby = row.standby.filter(|it| self.is_usable(it) && row.able != Some(false));
        standby.is_none_or(|it| self.placer.overbooks(row, &it) || !self.placer.is_fit(spec, &it))
    }

    fn avoided(&self, row: &Row) -> BTreeSet<NodeId> {
        self.silent.iter().copied().chain((self.useless)(row)).collect()
    }

    /// A board for the instance on which no other one of its service runs.
    fn own_board_for(&mut self, row: &Row) -> Option<NodeId> {
        let (spec, instance) = (self.placer.specs.get(&row.spec)?, row.instance());
        let mut avoided = self.avoided(row);
        avoided.extend(self.placer.rows_of(&row.service).map(|it| it.active));
        self.placer
            .without(&instance, |it| it.active((&instance, spec), &avoided, Spare::Kept).ok())
    }

    /// A board that could stand by for the instance, and run all that it would take over.
    fn standby_for(&mut self, row: &Row) -> Option<NodeId> {
        let (spec, avoided) = (self.placer.specs.get(&row.spec)?, self.avoided(row));
        let standby = row.standby.filter(|_| row.able == Some(false));
        let row = Row { standby, fill: None, ..row.clone() };
        self.placer.without(&row.instance(), |placer| {
            let best = placer.standby((&row, spec), &avoided).ok();
            best.filter(|node| placer.can_stand_by((&row, spec), node))
        })
    }
}

/// Whether `by` has a hook that power-cycles that board.
pub(crate) fn can_cycle(by: &NodeRecord, board: &NodeRecord) -> bool {
    by.power().abilities.switch_of(&board.name).is_some_and(|it| it.can_cycle)
}

/// Whether `by` has a hook that switches that board on.
pub(crate) fn can_switch_on(by: &NodeRecord, board: &NodeRecord) -> bool {
    by.power().abilities.switch_of(&board.name).is_some_and(|it| it.can_wake)
}

/// The IPv4 addresses that a board has reported.
pub(crate) fn ipv4_of(board: &NodeRecord) -> Vec<Ipv4Addr> {
    let all = board.addresses.iter().filter_map(|address| match ip_in(address)? {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(_) => None,
    });
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Whether no other member has the name of this board. Otherwise a hook could switch the wrong board.
pub(crate) fn has_unique_name(members: &Members, board: &NodeRecord) -> bool {
    let mut others = members.iter().filter(|(node, _)| **node != board.node);
    others.all(|(node, it)| it.record.name != board.name || members.has_left(node))
}

/// How a board can wake another one; the better method comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WakeMethod {
    Hook,
    MagicPacket,
}

fn can_wake(members: &Members, by: &Member, sleeper: &Member) -> Option<WakeMethod> {
    let (by, sleeper) = (&by.record, &sleeper.record);
    if can_switch_on(by, sleeper) && has_unique_name(members, sleeper) {
        return Some(WakeMethod::Hook);
    }
    let abilities = sleeper.power().abilities;
    abilities.wake_mac.filter(|_| by.board.runs_services())?;
    let is_near = match abilities.wake_network {
        Some(network) => is_in_network(&ipv4_of(by), &ipv4_of(sleeper), network),
        // A transport without IP addresses has one network only.
        None => sleeper.addresses.iter().all(|address| ip_in(address).is_none()),
    };
    is_near.then_some(WakeMethod::MagicPacket)
}

/// Whether a board with the addresses `here` is in the network of one with the addresses `there`.
fn is_in_network(here: &[Ipv4Addr], there: &[Ipv4Addr], (own, prefix): (Ipv4Addr, u8)) -> bool {
    let is_inside = |ip: &Ipv4Addr| {
        *ip != own && (ip.to_bits() ^ own.to_bits()).leading_zeros() >= prefix.into()
    };
    // Many sites have the same private network. Boards behind one router announce the same outside address.
    let outside = |all: &[Ipv4Addr]| -> BTreeSet<Ipv4Addr> {
        all.iter()
            .copied()
            .filter(|ip| *ip != own && !is_inside(ip) && !is_private((*ip).into()))
            .collect()
    };
    let (near, far) = (outside(here), outside(there));
    here.iter().any(is_inside) && (near.is_empty() || far.is_empty() || !near.is_disjoint(&far))
}

fn can_vote(member: &Member) -> bool {
    member.record.board.durable
}

fn name_of(row: &Row) -> Name {
    Name::capped(&row.instance().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_magic_packet_needs_a_board_in_the_same_network_of_the_same_site() {
        let reaches = |here: &[&str], prefix| {
            let here: Vec<Ipv4Addr> = here.iter().map(|it| it.parse().unwrap()).collect();
            let there = [Ipv4Addr::new(192, 168, 2, 7), Ipv4Addr::new(203, 0, 113, 1)];
            is_in_network(&here, &there, (there[0], prefix))
        };
        assert!(reaches(&["192.168.2.9"], 24));
        assert!(reaches(&["192.168.2.9", "203.0.113.1"], 24));
        assert!(reaches(&["192.168.1.9"], 16));
        assert!(!reaches(&["192.168.1.9"], 24));
        assert!(!reaches(&["192.168.2.9", "198.51.100.1"], 24));
    }
}
