//! A voter whose journal went back in time has forgotten votes and tables (rule `old-voter-catches-up`).

use core::time::Duration;

use super::{Authority, Role};
use crate::base::id::{NodeId, Term};
use crate::parts::call_context::CallContext;
use crate::state::lineage::Setback;
use crate::state::table::Version;

/// How long a voter that has forgotten an incarnation gives no vote: enough to get the newest table from its peers.
const ABSTAIN_TIME: Duration = Duration::from_secs(5);

impl Authority {
    /// A peer knows an incarnation of this board that the journal has not reserved.
    pub(crate) fn abstain(&mut self, ctx: &mut CallContext<'_>) {
        self.promise.hold_until(ctx.now + ABSTAIN_TIME);
        self.schedule(ctx, self.promise.until());
        ctx.holdings.record_setback(Setback::Own, ctx.now);
    }

    /// Stores the announced table again, if this board has signed it and no longer has it.
    pub(crate) fn recall_signed_table(&mut self, ctx: &mut CallContext<'_>) {
        let Some(signed) = ctx.directory.newest_signed() else { return };
        let (me, master, table) =
            (ctx.me.id(), signed.announcement.master, &signed.announcement.table);
        let has_signed = |node: &NodeId| signed.by.iter().any(|(by, _)| by == node);
        // A master signs before its own disk has the table, if the others are a majority.
        let was_durable = master != me || !table.is_majority(|it| *it != me && has_signed(it));
        if table.version <= self.table.version || !has_signed(&me) || !was_durable {
            return;
        }
        let table = table.clone();
        self.step_down(ctx, "its journal went back in time");
        if table.version.term > self.term {
            self.enter_term(ctx, table.version.term);
            self.persist_term(ctx, 0);
        }
        self.table = table;
        self.persist_table(ctx);
        ctx.holdings.record_setback(Setback::Own, ctx.now);
    }

    /// Enters the next term if another board than `master` has announced a table in this one. Returns whether it has.
    ///
    /// A clone or an old image has then voted twice, and two tables may have one version. The answer to the next
    /// heartbeat causes an election, and the table of the winner replaces both.
    pub(super) fn leave_shared_term(&mut self, ctx: &mut CallContext<'_>, master: NodeId) -> bool {
        let is_shared = ctx.directory.newest().is_some_and(|newest| {
            let Version { generation, term, .. } = newest.table.version;
            (generation, term) == (self.table.version.generation, self.term)
                && newest.master != master
        });
        if is_shared {
            self.enter_term(ctx, Term(self.term.0.saturating_add(1)));
        }
        is_shared
    }

    /// A link to `peer` is up. As master: the peer must say again which table it has.
    pub(crate) fn on_linked(&mut self, peer: &NodeId) {
        if let Role::Leader(leadership) = &mut self.role
            && let Some(peer) = leadership.peers.get_mut(peer)
        {
            peer.durable = Version::default();
        }
    }
}
