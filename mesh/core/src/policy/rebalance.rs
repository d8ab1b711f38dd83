//! Which instances would be better on another board. Pure functions.
//!
//! A move closes connections. So the master makes only the moves that repair a broken rule, or that undo a pile-up after
//! takeovers. An operator orders the others.

use core::fmt;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::capacity::Capacity;
use super::placement::{Placer, Rank, Spare};
use crate::base::id::NodeId;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::specs::Specs;
use crate::state::table::Row;

/// The most moves of one plan.
pub(crate) const MOVES_MAX: usize = 256;
/// The most pairs of instance and board that one search compares. The master must not miss a heartbeat.
const COMPARISONS_MAX: usize = 20_000;

/// An instance, and a better board for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) instance: Instance,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) why: Why,
}

/// Why another board is better. The first three are broken rules.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Why {
    Unfit,
    Overloaded,
    Siblings,
    Port,
    Metered,
    Near,
    Class,
    Share,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unfit => "its board does not meet its conditions",
            Self::Overloaded => "its board runs more than fits",
            Self::Siblings => "its board runs another instance of the service",
            Self::Port => "another service on its board has the same port",
            Self::Metered => "its board has a metered connection",
            Self::Near => "nearer to the service that `place.near` names",
            Self::Class => "it is heavy, and that board is stronger",
            Self::Share => "that board is less used",
        })
    }
}

/// Which boards may not get an instance. None: the instance must stay.
pub(crate) type Excluded<'a> = &'a dyn Fn(&Row) -> Option<BTreeSet<NodeId>>;

/// The first move that repairs a broken rule.
pub(crate) fn repair(mut placer: Placer<'_>, excluded: Excluded<'_>) -> Option<Move> {
    // Scaling down removes the last instance of a service first. So that instance moves, and a board that was woken for
    // it can sleep again.
    let some_sleep = placer.members.up().any(|(_, it)| it.record.can_sleep());
    let stays = |row: &Row| {
        let is_later = |it: &Row| it.active == row.active && it.ordinal > row.ordinal;
        some_sleep && placer.rows_of(&row.service).any(is_later)
    };
    let broken = |row: &Row| {
        breaks_rule(&placer, row).is_some_and(|why| why != Why::Siblings || !stays(row))
    };
    let mut rows: Vec<_> = placer.rows().filter(|(row, _)| broken(row)).cloned().collect();
    // The largest instance first: that needs the fewest moves.
    rows.sort_by_key(|(_, need)| core::cmp::Reverse((need.is_heavy, need.memory_mib())));
    rows.truncate(rows_max(&placer));
    let mut moves = rows.iter().filter_map(|(row, _)| better_board(&mut placer, row, excluded));
    moves.find(|found| found.why <= Why::Siblings)
}

/// The moves that are worth making, in their order. No instance moves twice. In a large mesh, only the fullest boards are considered.
pub(crate) fn plan(mut placer: Placer<'_>, excluded: Excluded<'_>) -> Vec<Move> {
    let specs = placer.specs;
    let near = |row: &Row| near(specs, row);
    let mut rows: Vec<Row> = placer.rows().map(|(row, _)| row.clone()).collect();
    let followed: BTreeSet<&str> = rows.iter().filter_map(near).collect();
    let used = |row: &Row| core::cmp::Reverse(placer.loads().own(&row.active).memory_mib);
    rows.sort_by_cached_key(|row| (breaks_rule(&placer, row).is_none(), used(row)));
    rows.truncate(rows_max(&placer));
    // A service that follows another one comes after it.
    rows.sort_by_key(|row| near(row).is_some());
    let mut moves = Vec::new();
    for row in rows {
        let is_worth = |found: &Move| found.why != Why::Share || !followed.contains(&*row.service);
        if let Some(found) = better_board(&mut placer, &row, excluded).filter(is_worth) {
            placer.put(Row { active: found.to, standby: Some(row.active), fill: None, ..row });
            moves.push(found);
        }
        if moves.len() == MOVES_MAX {
            break;
        }
    }
    moves
}

/// The first move that takes an instance from a board on which takeovers have piled up (rule `spread-after-takeovers`).
pub(crate) fn spread(mut placer: Placer<'_>, excluded: Excluded<'_>) -> Option<Move> {
    let followed: BTreeSet<&str> =
        placer.rows().filter_map(|(row, _)| near(placer.specs, row)).collect();
    let count = |placer: &Placer<'_>, node: &NodeId| placer.loads().own(node).instances;

    // A planned move clears that mark. So each takeover causes at most one move, and the choice of an operator stays.
    let rows = placer.rows().map(|(row, _)| row).filter(|row| row.is_taken_over());
    let rows =
        rows.filter(|row| count(&placer, &row.active) > 1 && !followed.contains(&*row.service));
    let mut rows: Vec<Row> = rows.cloned().collect();
    rows.sort_by_cached_key(|row| core::cmp::Reverse(count(&placer, &row.active)));
    rows.truncate(rows_max(&placer));

    let moves: Vec<(Move, bool)> = rows
        .iter()
        .filter_map(|row| {
            let found = better_board(&mut placer, row, excluded)?;
            let is_worth = count(&placer, &found.from) > count(&placer, &found.to) + 1;
            let needs_copy = row.standby != Some(found.to);
            is_worth.then_some((found, needs_copy))
        })
        .collect();
    moves.into_iter().min_by_key(|(_, needs_copy)| *needs_copy).map(|(found, _)| found)
}

/// The first row whose standby would take over two instances more from its active than a better standby, and that board.
pub(crate) fn spread_standby(
    mut placer: Placer<'_>,
    excluded: Excluded<'_>,
) -> Option<(Row, NodeId)> {
    let inherited = |placer: &Placer<'_>, row: &Row, standby: &NodeId| {
        let loads = placer.loads();
        loads.after_death(standby, &row.active).instances - loads.own(standby).instances
    };
    let is_crowded = |row: &&Row| row.standby.is_some_and(|it| inherited(&placer, row, &it) > 1);
    let rows = placer.rows().map(|(row, _)| row).filter(|row| row.ready).filter(is_crowded);
    let rows: Vec<Row> = rows.take(rows_max(&placer)).cloned().collect();

    rows.into_iter().find_map(|row| {
        let spec = placer.specs.get(&row.spec).filter(|it| it.later.placement.wants_standby())?;
        let present = row.standby?;
        let mut without = excluded(&row)?;
        without.remove(&present);

        // The present standby competes with the others. So no other rule takes this choice back.
        let open = Row { standby: None, ..row.clone() };
        let better = placer.without(&row.instance(), |placer| {
            let best = placer.standby((&open, spec), &without).ok()?;
            let is_worth = inherited(placer, &row, &best) < inherited(placer, &row, &present);
            (is_worth && placer.can_stand_by((&row, spec), &best)).then_some(best)
        })?;
        Some((row, better))
    })
}

/// The service that this one should be near.
fn near<'a>(specs: &'a Specs, row: &Row) -> Option<&'a str> {
    specs.get(&row.spec).map(|spec| &*spec.later.placement.near).filter(|it| !it.is_empty())
}

fn rows_max(placer: &Placer<'_>) -> usize {
    COMPARISONS_MAX.div_ceil(placer.members.len().max(1))
}

fn breaks_rule(placer: &Placer<'_>, row: &Row) -> Option<Why> {
    let spec = placer.specs.get(&row.spec)?;
    let capacity = Capacity::of(&placer.members.get(&row.active)?.record);
    if !placer.is_fit(spec, &row.active) {
        Some(Why::Unfit)
    } else if capacity.lacks(placer.loads().own(&row.active)).is_some() {
        Some(Why::Overloaded)
    } else {
        let here = placer.rows_of(&row.service).filter(|other| other.active == row.active);
        (here.count() > 1).then_some(Why::Siblings)
    }
}

/// The best board for a row of the placement table, if it is better than the present one.
fn better_board(placer: &mut Placer<'_>, row: &Row, excluded: Excluded<'_>) -> Option<Move> {
    let (spec, instance) = (placer.specs.get(&row.spec)?, row.instance());
    let mut without = excluded(row)?;
    without.insert(row.active);
    let up = placer.members.up().map(|(node, _)| *node);
    without.extend(
        up.filter(|node| {
            placer.members.is_sick(node) || !placer.protection().reads_data(row, node)
        }),
    );
    let must_go = breaks_rule(placer, row).filter(|why| *why != Why::Siblings);
    placer.without(&instance, |placer| {
        best_other(placer, (&instance, spec), (row.active, &without), must_go)
    })
}

fn best_other(
    placer: &Placer<'_>,
    service: (&Instance, &ServiceSpec),
    (from, without): (NodeId, &BTreeSet<NodeId>),
    must_go: Option<Why>,
) -> Option<Move> {
    let to = placer.active(service, without, Spare::Kept).ok()?;
    placer.check_active(service, (&from, &to)).ok()?;
    let why = must_go.or_else(|| gain(placer.rank(service, &from)?, placer.rank(service, &to)?))?;
    Some(Move { instance: service.0.clone(), from, to, why })
}

/// Why the rank `there` is better than the rank `here`. None: it is not better.
fn gain(here: Rank, there: Rank) -> Option<Why> {
    let gains = [
        (there.siblings < here.siblings, Why::Siblings),
        (!there.has_port_taken && here.has_port_taken, Why::Port),
        (!there.is_metered && here.is_metered, Why::Metered),
        (there.distance < here.distance, Why::Near),
        (there.class < here.class, Why::Class),
        (there.share < here.share, Why::Share),
    ];
    gains.into_iter().find(|(is_better, _)| there < here && *is_better).map(|(_, why)| why)
}
