//! After a boot, the only voter of two boards asks its partner before it decides anything (rule `voter-asks-partner`).
//!
//! The voter needs no other board to be elected, and cannot see that its card was overwritten with an old image. But the
//! partner stores every table. So the voter waits for the PreVote of the partner, who refuses it and sends its own table
//! if that one is newer. The wait has a limit, because the partner may be dead.

use core::time::Duration;

use super::Authority;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::state::members::Members;
use crate::state::table::Table;
use crate::wire::WIRE_PAIRS;
use crate::wire::direct::Direct;

/// How long the voter waits. Wi-Fi, DHCP and a switch with a spanning tree each need up to half a minute after a boot.
pub(crate) const PARTNER_TIMEOUT: Duration = Duration::from_secs(45);

impl Authority {
    /// This process has just begun, so its journal may be as old as an image.
    pub(crate) fn begin_partner_wait(&mut self, now: Time) {
        self.partner_wait_until = now + PARTNER_TIMEOUT;
    }

    /// The stored table is known to be current, or has been replaced.
    pub(crate) fn end_partner_wait(&mut self) {
        self.partner_wait_until = Time::default();
    }

    /// The board whose PreVote this one needs, although that board is no voter.
    pub(crate) fn awaited_partner(
        &self,
        me: NodeId,
        members: &Members,
        now: Time,
    ) -> Option<NodeId> {
        let is_only_voter = self.table.voters[..] == [me] && self.table.incoming.is_none();
        if now >= self.partner_wait_until || !is_only_voter {
            return None;
        }

        let partner = members.only_other(&me)?;
        let board = &members.get(&partner)?.record.board;
        let stores_tables = board.durable && board.runs_services() && board.wire.1 >= WIRE_PAIRS;
        stores_tables.then_some(partner)
    }

    /// As partner: `voter` asks for a PreVote with an older table than the one here.
    pub(super) fn return_table(&self, ctx: &mut CallContext<'_>, voter: NodeId) {
        // The only voter sends a table after its own disk has it, so such a table was chosen.
        let was_chosen = self.table.electorate().into_iter().eq([voter]);
        if was_chosen && let Some(message) = Direct::Table(Box::new(self.table.clone())).wrap() {
            ctx.send(voter, message);
        }
    }

    /// The partner returns a table that this board has forgotten. It has no signature, but the second of two boards is
    /// trusted like a voter (rule `survivor-continues`).
    pub(crate) fn on_returned_table(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        table: Table,
    ) {
        let me = ctx.me.id();
        let is_awaited = self.awaited_partner(me, ctx.members, ctx.now) == Some(from);
        let is_own = table.electorate().into_iter().eq([me]);
        let is_forgotten = is_own && self.lacks_as_sole_voter(ctx, table.version);
        if is_awaited && is_forgotten && self.is_plausible(ctx, from, table.version.term) {
            self.take_forgotten_table(ctx, table);
        }
    }
}
