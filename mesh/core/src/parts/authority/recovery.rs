//! Forced recovery: an operator says that a majority of the voters is gone permanently (rule `forced-recovery`).
//!
//! The board on which the operator gives the order makes a placement table of the next *generation*, with itself as the
//! only voter. Every version of that table is above every version of older generations, so returning boards accept the
//! table as soon as they receive it. Until then a service may run twice, if boards that were declared dead still run in
//! another partition. The operator accepts this risk.
//!
//! The board decides nothing at first. It asks all boards that are up for their newest table, because the
//! last takeover may be known only to the board that took over. If two operators recover one mesh in two
//! places, both generations have the same number. The hash of the order tells them apart, and the lower one
//! is void as soon as the two parts meet.

use core::time::Duration;

use super::{Authority, Role};
use crate::base::promises::{LEASE_MAX, promised};
use crate::interface::io::Event;
use crate::interface::reason::NotRecovered;
use crate::parts::call_context::CallContext;
use crate::service::order::{Action, Order, SignedOrder};
use crate::state::table::{Table, Version};

/// How long other boards have to send their newest table: enough for a dial, a hello and an exchange on a
/// slow link.
const GATHER_TIME: Duration = Duration::from_secs(5);

impl Authority {
    /// Makes this board the only voter of the next generation.
    ///
    /// # Errors
    /// Why a recovery is not needed or not possible here, and what to do instead.
    pub(crate) fn recover_by_force(
        &mut self,
        ctx: &mut CallContext<'_>,
        signed: &SignedOrder,
        order: &Order,
    ) -> Result<(), NotRecovered> {
        let Action::RecoverMesh { dead, begins, alone } = &order.action else {
            return Err(NotRecovered::OtherState);
        };
        if !ctx.me.record().board.durable {
            return Err(NotRecovered::Volatile);
        }
        if self.is_bound(ctx) || self.leadership(ctx.now).is_some() {
            return Err(NotRecovered::MasterKnown);
        }

        let announced = ctx.table().cloned().unwrap_or_default();
        let newest =
            if announced.version > self.table.version { announced } else { self.table.clone() };
        if newest.voters.is_empty() {
            return Err(NotRecovered::NoTable);
        }
        let has_abdicated = self.abdicated_for().is_some_and(|partner| dead.contains(&partner));
        if newest.is_majority(|node| !dead.contains(node)) && !has_abdicated {
            return Err(NotRecovered::EnoughLive);
        }

        // This board may know of a recovery whose table has not arrived yet.
        let last = newest.version.generation.max(ctx.directory.voters().generation());
        let generation = last.next(&signed.hash());
        // Boards that require signatures need an order that names this board and the generation.
        let must_match = alone.is_some() || !ctx.directory.voters().is_open();
        let is_for_this_board = *begins == generation.number() && *alone == Some(ctx.me.id());
        if must_match && !is_for_this_board {
            return Err(NotRecovered::OtherState);
        }

        // The signed recovery order must be durable before the table.
        if ctx.directory.recover(signed, order) {
            ctx.remember_voters();
        }

        let number = newest.version.number.saturating_add(1);
        let version = Version { generation, term: self.term, number };
        self.continues_from = newest.version;
        self.adopt(ctx, newest.recovered(version, ctx.me.id()));
        self.gathers_tables = true;

        // Leases that a lost master may have granted must run out first.
        let wait = promised(self.preset.lease.min(LEASE_MAX)).max(GATHER_TIME);
        self.promise.hold_until(ctx.now + wait);
        self.schedule(ctx, self.promise.until());
        Ok(())
    }

    /// A table was announced. A table of a later generation replaces this board's own one.
    pub(crate) fn on_announced(&mut self, ctx: &mut CallContext<'_>) {
        // The table may have shown this board who the next voters are.
        self.take_offered(ctx);
        let Some(newest) = ctx.directory.newest() else { return };
        let (known, announced) = (self.table.version.generation, newest.table.version.generation);

        if self.gathers_tables && announced < known && matches!(self.role, Role::Follower) {
            return self.gather(ctx);
        }

        if !self.table.voters.is_empty() && announced > known {
            let table = newest.table.clone();
            if announced.number() == known.number() {
                ctx.event(Event::RecoveredTwice { generation: announced.number() });
            }
            self.adopt(ctx, table);
        }
        self.store_as_follower(ctx);
    }

    /// The follower of an instance may be the last board after a blackout. It needs a stored table to continue, although it
    /// has no vote.
    fn store_as_follower(&mut self, ctx: &mut CallContext<'_>) {
        let (me, Some(table)) = (ctx.me.id(), ctx.table()) else { return };
        // The stored table of a former voter still names it, so only the announced one counts.
        let is_leader = matches!(self.role, Role::Leader(_));
        if table.has_as_follower_only(&me) && !is_leader && table.version > self.table.version {
            (self.table, self.role) = (table.clone(), Role::Follower);
            self.persist_table(ctx);
        }
    }

    /// Another board knows a newer table of the old generation. Nothing has been decided in the new
    /// generation yet, so the recovered table continues that newer one.
    fn gather(&mut self, ctx: &mut CallContext<'_>) {
        let Some(newest) = ctx.directory.newest() else { return };
        if newest.table.version <= self.continues_from {
            return;
        }

        self.continues_from = newest.table.version;
        let Version { generation, term, number } = self.table.version;
        let number = number.max(newest.table.version.number).saturating_add(1);
        let version = Version { generation, term, number };
        self.table = newest.table.clone().recovered(version, ctx.me.id());
        self.persist_table(ctx);
    }

    /// Takes a table of a later generation in place of this board's own.
    pub(super) fn adopt(&mut self, ctx: &mut CallContext<'_>, table: Table) {
        if !matches!(self.role, Role::Follower) {
            self.step_down(ctx, "the mesh was recovered by force");
        }

        self.master = None;
        self.pending_ack = None;
        self.gathers_tables = false;
        self.committed = Version::default();
        self.durable = Version::default();
        self.table = table;
        self.persist_table(ctx);
    }
}
