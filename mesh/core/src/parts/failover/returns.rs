//! An instance that has left its board for a shutdown returns when that board is back (rule `return-after-reboot`).
//!
//! The active remembers that board, and names it in a [`Shift`]: to its successor when it shuts down, and otherwise to
//! the master, which makes a [repair](super::master::repair) of it.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{AuthoritySnapshot, Failover};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::state::table::Row;
use crate::wire::failover::Shift;

/// Services do not return to a board with this label.
const NO_RETURN: (&str, &str) = ("hedgerow.return", "false");
/// An active repeats its request with each heartbeat. An older one is void.
const REQUEST_LIFETIME: Duration = Duration::from_secs(10);

/// The last request of each active, and when it came.
#[derive(Debug, Default)]
pub(super) struct Returns(BTreeMap<Instance, (Shift, Time)>);

impl Returns {
    pub(super) fn record(&mut self, ctx: &CallContext<'_>, from: NodeId, shift: &Shift) {
        let row = ctx.directory.newest().and_then(|newest| newest.table.row(&shift.instance));
        if row.is_some_and(|row| (row.active, row.epoch) == (from, shift.epoch)) {
            self.0.retain(|_, (_, at)| ctx.now.since(*at) < REQUEST_LIFETIME);
            self.0.insert(shift.instance.clone(), (shift.clone(), ctx.now));
        }
    }

    pub(super) fn requested(&self, now: Time) -> impl Iterator<Item = &Shift> {
        self.0.values().filter(move |(_, at)| now.since(*at) < REQUEST_LIFETIME).map(|it| &it.0)
    }

    /// The board that the former active has named before it handed this row over.
    pub(super) fn inherited(&self, row: &Row, now: Time) -> Option<NodeId> {
        let shift = self.requested(now).find(|it| it.instance == row.instance())?;
        (row.released && shift.epoch == row.previous && shift.to != row.active).then_some(shift.to)
    }
}

/// Whether the master may move services to this board without an order, and without a broken rule.
pub(super) fn takes_services_back(ctx: &CallContext<'_>, node: &NodeId) -> bool {
    let mut labels = ctx.members.get(node).into_iter().flat_map(|it| &it.record.labels);
    labels.all(|(key, value)| (&**key, &**value) != NO_RETURN)
}

impl Failover {
    /// As active: names the board to which an instance should return.
    pub(super) fn request_return(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        let (Some(it), me) = (self.assignments.get(instance), ctx.me.id()) else { return };
        let (home, receiver) = match self.is_closed {
            true => (it.moves.home.or(Some(me)), it.row.standby),
            false => (it.moves.home.filter(|home| ctx.members.is_up(home)), snapshot.master),
        };
        let home = home.filter(|home| takes_services_back(ctx, home));
        let Some((to, receiver)) = home.zip(receiver) else { return };
        let shift = Shift { instance: instance.clone(), epoch: it.row.epoch, to };
        if receiver == me {
            self.returns.record(ctx, me, &shift);
        } else if ctx.speaks(&receiver, crate::wire::WIRE_PLACES) {
            ctx.links.want_until(receiver, ctx.now + REQUEST_LIFETIME, ctx.now);
            ctx.send(receiver, shift);
        }
    }
}
