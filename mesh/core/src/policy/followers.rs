//! Which board follows each instance with three copies. Pure functions.
//!
//! A follower takes nothing over by itself, so it needs no capacity. A new one needs a full copy, so a follower is replaced
//! only for a lasting reason. See `docs/design/followers.md`.

use core::time::Duration;

use super::paths::is_metered;
use super::placement::{can_follow, tie};
use super::sites::are_apart;
use crate::base::extensions::Extensions;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::service::spec::ServiceSpec;
use crate::state::followers::FOLLOWERS_MAX;
use crate::state::members::Members;
use crate::state::specs::Specs;
use crate::state::table::{Row, Table};
use crate::wire::WIRE_FOLLOWERS;

/// A follower that is down for this long is replaced. One that returns earlier needs only the difference.
const ABSENCE_MAX: Duration = Duration::from_secs(600);
/// A board must be up for this long before it replaces a follower that works.
const STEADY_AFTER: Duration = Duration::from_secs(45);

/// What the choice of followers knows of the mesh.
pub(crate) struct Followers<'a> {
    pub(crate) members: &'a Members,
    pub(crate) specs: &'a Specs,
    pub(crate) now: Time,
}

impl Followers<'_> {
    /// The extensions of `table`, the successor of `before`, if one of its followers must change.
    pub(crate) fn changed(&self, table: &Table, before: &Table) -> Option<Extensions> {
        let (mut chosen, mut open) = (Vec::new(), Vec::new());
        for row in table.rows.iter().filter(|row| !row.removing) {
            let present = present(table, before, row);
            match self.specs.get(&row.spec) {
                // The order may still be on its way to this master.
                None => chosen.extend(present.map(|node| (row, node))),
                Some(spec) if spec.wants_follower() => open.push((row, spec, present)),
                Some(_) => {}
            }
        }

        // The instances that have a follower keep their place in a full list.
        open.sort_by_key(|(.., present)| present.is_none());
        for (row, spec, present) in open {
            let node = self.choose(table, (row, spec), present, &chosen);
            chosen.extend(node.filter(|_| chosen.len() < FOLLOWERS_MAX).map(|node| (row, node)));
        }
        table.with_followers(&chosen).filter(|extensions| *extensions != table.extensions)
    }

    fn choose(
        &self,
        table: &Table,
        (row, spec): (&Row, &ServiceSpec),
        present: Option<NodeId>,
        chosen: &[(&Row, NodeId)],
    ) -> Option<NodeId> {
        let members = self.members;
        // While the active is down, nobody could fill another board, and the present follower may have the last copy.
        let is_filled = present.is_some() && present == row.fill;
        if is_filled || !members.is_up(&row.active) {
            return present;
        }

        let may_follow = |node: &NodeId| {
            let stays = !members.has_left(node) && !table.is_leaving(node);
            let fits = members.get(node).is_some_and(|member| can_follow(spec, member));
            let are_current = [node, &row.active].into_iter().all(|it| {
                members.get(it).is_some_and(|it| it.record.board.wire.1 >= WIRE_FOLLOWERS)
            });
            stays && fits && are_current && row.boards().all(|board| board != *node)
        };
        let works = |node: &NodeId| members.works(node) && !table.is_draining_or_leaving(node);
        let unchanged_for =
            |node: &NodeId| members.get(node).map_or(Duration::ZERO, |it| self.now.since(it.since));
        let is_off_site = |node: &NodeId| are_apart(members, [&row.active, node]);

        // The standby is chosen first. A board that is to be switched off is replaced at once.
        let present = present.filter(may_follow);
        let is_better = |node: &NodeId| match present {
            None => row.standby.is_some(),
            Some(it) if !members.is_up(&it) => unchanged_for(&it) >= ABSENCE_MAX,
            Some(it) if !works(&it) => true,
            Some(it) => {
                is_off_site(node) && !is_off_site(&it) && unchanged_for(node) >= STEADY_AFTER
            }
        };

        let candidates = members.up().filter(|(node, _)| is_better(node));
        let best = candidates.filter(|(node, _)| works(node) && may_follow(node)).min_by_key(
            |(node, member)| {
                let followed = chosen.iter().filter(|(_, follower)| follower == *node).count();
                let is_costly = (is_metered(members, node), member.record.can_sleep());
                (!is_off_site(node), is_costly, followed, tie(&row.instance(), node))
            },
        );
        best.map(|(node, _)| *node).or(present)
    }
}

/// The follower of a row so far. One that has become the standby leaves its place to the former standby, which has most of
/// the data.
fn present(table: &Table, before: &Table, row: &Row) -> Option<NodeId> {
    let named = table.named_follower(row)?;
    if row.standby == Some(named) { before.row(&row.instance())?.standby } else { Some(named) }
}

#[cfg(test)]
mod tests;
