//! A new version reaches the instances of a service one by one (rule `roll-one-by-one`).
//!
//! The order changes the first row of the placement table. The master gives that version to each next row when all
//! instances that have it serve. So the table alone says how far the update is: a new master continues, and a version
//! that fails goes no further.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::base::id::{Epoch, Incarnation};
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::service::exit::PAUSED;
use crate::service::order::{Instance, Serving, Update};
use crate::state::directory::Directory;
use crate::state::specs::Specs;
use crate::state::table::Row;

/// An instance must serve for this long before the next one is stopped. Many faults show only after the start.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// As master: the last report of each instance that serves with a new version, and when this board first saw that report.
pub(in crate::parts::failover) type ServingSince =
    BTreeMap<Instance, ((Epoch, Incarnation, u64), Time)>;

impl Failover {
    /// As master: advances each rolling update to its next instance, if that is due.
    pub(super) fn roll(&mut self, ctx: &CallContext<'_>, snapshot: &AuthoritySnapshot) {
        let before = core::mem::take(&mut self.serving_since);
        let Some(newest) = ctx.directory.newest() else { return };
        for rows in newest.table.rows.chunk_by(|one, two| one.service == two.service) {
            let order = rows[0].spec;
            let live = || rows.iter().filter(|row| !row.retiring);
            // An instance that does not serve anyway comes first.
            let next =
                live().filter(|row| row.spec != order).min_by_key(|row| serves(ctx, row).is_some());
            let Some(next) = next.filter(|next| !self.repairs.moves(&next.service)) else {
                continue;
            };
            // A board that is down says nothing about the version.
            let updated = live().filter(|row| row.spec == order && ctx.members.is_up(&row.active));
            let is_stable = |row: &Row| {
                let Some(serving) = serves(ctx, row) else { return false };
                let known = before.get(&serving.instance).filter(|(age, _)| *age == serving.age());
                let since = known.map_or(ctx.now, |(_, since)| *since);
                self.serving_since.insert(row.instance(), (serving.age(), since));
                ctx.now.since(since) >= STABLE_AFTER
            };
            let stable: Vec<bool> = updated.map(is_stable).collect();
            let is_changing =
                rows.iter().any(|row| snapshot.changing.contains_key(&row.instance()));
            if !stable.is_empty() && stable.iter().all(|is| *is) && !is_changing {
                self.change(next, Some(next.with_order(order)));
            }
        }
    }
}

/// The report of the active, if clients can reach the instance in the version of its row.
pub(in crate::parts::failover) fn serves<'a>(
    ctx: &'a CallContext<'_>,
    row: &Row,
) -> Option<&'a Serving> {
    serves_by(ctx.specs, ctx.directory, row)
}

/// Like [`serves`], but needs no call context.
pub(crate) fn serves_by<'a>(
    specs: &Specs,
    directory: &'a Directory,
    row: &Row,
) -> Option<&'a Serving> {
    let has_ports = specs.get(&row.spec).is_some_and(|spec| !spec.ports.is_empty());
    directory.serving(&row.instance()).filter(|it| {
        let is_on_trial = it.later.update == Some(Update::OnTrial);
        let is_reachable =
            !is_on_trial && *it.why != *PAUSED && (!has_ports || !it.endpoints.is_empty());
        it.runs && it.spec == row.spec && is_reachable && it.later.containers.is_fine()
    })
}
