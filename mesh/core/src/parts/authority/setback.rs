//! A voter whose journal went back in time has forgotten votes and tables (rule `old-voter-catches-up`).

use core::time::Duration;

use super::{Authority, Role};
use crate::base::id::{NodeId, Term};
use crate::parts::call_context::CallContext;
use crate::state::lineage::Setback;
use crate::state::table::{Table, Version};

/// How long a voter that has forgotten an incarnation gives no vote: enough to get the newest table from its peers.
const ABSTAIN_TIME: Duration = Duration::from_secs(5);

impl Authority {
    /// A peer knows an incarnation of this board that the journal has not reserved.
    pub(crate) fn abstain(&mut self, ctx: &mut CallContext<'_>) {
        self.promise.hold_until(ctx.now + ABSTAIN_TIME);
        self.schedule(ctx, self.promise.until());
        ctx.holdings.record_setback(Setback::Own, ctx.now);
    }

    /// Stores the announced table again, if it proves that this board has forgotten a table.
    pub(crate) fn recall_signed_table(&mut self, ctx: &mut CallContext<'_>) {
        let Some(signed) = ctx.directory.newest_signed() else { return };
        let me = ctx.me.id();
        let (master, table) = (signed.announcement.master, &signed.announcement.table);
        let has_signed = |node: &NodeId| signed.by.iter().any(|(by, _)| by == node);

        // A master signs before its own disk has the table, if the others are a majority.
        let others_are_majority = table.is_majority(|node| *node != me && has_signed(node));
        let was_durable = master != me || !others_are_majority;
        let proves_loss = table.version > self.table.version && has_signed(&me) && was_durable;
        if proves_loss || self.lacks_as_sole_voter(ctx, table.version) {
            self.take_forgotten_table(ctx, table.clone());
        }
    }

    /// Replaces the stored table by a chosen one.
    pub(super) fn take_forgotten_table(&mut self, ctx: &mut CallContext<'_>, table: Table) {
        self.step_down(ctx, "its journal went back in time");
        if table.version.term > self.term {
            self.enter_term(ctx, table.version.term);
            self.persist_term(ctx, 0);
        }

        if self.durable > table.version {
            self.durable = Version::default();
        }
        self.table = table;
        self.persist_table(ctx);
        ctx.holdings.record_setback(Setback::Own, ctx.now);
    }

    /// Whether this board is the only voter of its table, and that table was not made from the `chosen` one.
    ///
    /// Nothing is chosen without the only voter, and a table has a higher number than all that it was made from. No
    /// other board counts on a table of the only voter before it is committed, so a lower version may replace it.
    pub(super) fn lacks_as_sole_voter(&self, ctx: &CallContext<'_>, chosen: Version) -> bool {
        let own = self.table.version;
        let is_only_voter = self.table.electorate().into_iter().eq([ctx.me.id()]);
        let has_diverged = own.term > chosen.term && own.number <= chosen.number;
        let lacks_it = own.generation == chosen.generation && (own < chosen || has_diverged);
        is_only_voter && lacks_it && self.committed < chosen && !ctx.directory.voters().is_open()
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
