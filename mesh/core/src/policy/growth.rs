//! The boards for an instance that a policy adds. Unlike an operator, a policy gets no instance without its standby, and none
//! beyond the capacity of a board (rule `growth-keeps-standbys`).
//!
//! A shard follows Algorithm 3 of Das and Sidhanta. Both of its roles go to the first of these that fits: a free board, a board
//! that only stands by, any board.

use std::collections::BTreeSet;

use super::paths::is_metered;
use super::placement::{NoCapacity, Placer, Spare};
use crate::base::id::NodeId;
use crate::service::spec::ServiceSpec;
use crate::state::table::Row;

type Boards = BTreeSet<NodeId>;

/// `row` with its boards. The boards in `without` get no role.
///
/// # Errors
/// No pair of boards fits, and why.
pub(crate) fn place(
    placer: &Placer<'_>,
    (row, spec): (&Row, &ServiceSpec),
    without: &Boards,
) -> Result<Row, NoCapacity> {
    let instance = row.instance();
    let any = placer.active((&instance, spec), &Boards::new(), Spare::Kept)?;
    let (tiers, mut tried) = (tiers(placer, spec, without), crowded(placer, spec));
    let mut reasons = match tried.contains(&any) {
        true => "each board that fits has its CPU taken by another instance",
        false => "each board that fits is full or silent",
    };
    for tier in &tiers {
        while let Ok(active) = placer.active((&instance, spec), &(tier | &tried), Spare::Kept) {
            tried.insert(active);
            let row = Row { active, ..row.clone() };
            if placer.check_capacity(&row, spec).is_err() {
                continue;
            }
            // A mesh of one board has no standby for any service.
            if !spec.later.placement.wants_standby() || placer.members.listed().count() == 1 {
                return Ok(row);
            }
            let stands_by = |tier| {
                let standby = placer.standby((&row, spec), tier).ok();
                standby.filter(|node| placer.can_stand_by((&row, spec), node))
            };
            if let Some(standby) = tiers.iter().find_map(stands_by) {
                return Ok(Row { standby: Some(standby), ready: spec.state.is_none(), ..row });
            }
            reasons = "no board could stand by for it";
        }
    }
    Err(NoCapacity { reasons: reasons.to_owned() })
}

/// For each tier of preference: the boards that the tier excludes.
fn tiers(placer: &Placer<'_>, spec: &ServiceSpec, without: &Boards) -> Vec<Boards> {
    if !spec.later.placement.is_sharded {
        return vec![without.clone()];
    }
    let excluding = |is_out: fn(&Placer<'_>, &NodeId) -> bool| {
        let all = placer.members.iter().map(|(node, _)| *node);
        all.filter(|node| is_out(placer, node)).chain(without.iter().copied()).collect()
    };
    vec![excluding(has_role), excluding(runs), without.clone()]
}

/// Whether a board is not free.
pub(super) fn has_role(placer: &Placer<'_>, node: &NodeId) -> bool {
    runs(placer, node) || placer.loads().inherited(node).any(|(_, it)| it.instances > 0)
}

fn runs(placer: &Placer<'_>, node: &NodeId) -> bool {
    placer.loads().own(node).instances > 0 || is_metered(placer.members, node)
}

/// The boards on which one more instance of the service would get no CPU of its own.
fn crowded(placer: &Placer<'_>, spec: &ServiceSpec) -> Boards {
    let millicores = spec.later.scaling.as_ref().map_or(0, |it| u64::from(it.millicores));
    let is_crowded = |node: &NodeId| {
        let siblings = placer.rows_of(&spec.name).filter(|row| row.active == *node).count() as u64;
        let cores = placer.members.get(node).map_or(0, |it| u64::from(it.record.board.cores));
        match millicores {
            // A shard may be added for its memory.
            0 => !spec.later.placement.is_sharded,
            _ => (siblings + 1) * millicores > cores * 1000,
        }
    };
    placer.rows_of(&spec.name).map(|row| row.active).filter(is_crowded).collect()
}
