//! Support: while no master answers, a majority of the voters extends the leases of services (rule
//! `voters-extend-lease`).
//!
//! Only a placement table can take a service from its active, and only a majority of the voters can commit a table. So
//! a voter can make a promise that needs no master: "I write no table that takes this instance from you". Any majority
//! that commits such a table includes a voter of the majority that has promised.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Authority, Role};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::promises::Promise;
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::state::table::{Row, Table, Version};
use crate::wire::failover::{Support, WantSupport};

/// The promises of this voter. Each is to the active that its table names, so there is at most one for each row.
pub(super) type Supported = BTreeMap<Instance, Promise>;

/// A hash of the voters and the actives in the newest written table, and the version in which they last changed.
#[derive(Debug)]
pub(super) struct Holders {
    hash: blake3::Hash,
    since: Version,
}

impl Holders {
    pub(super) fn of(table: &Table) -> Self {
        let mut hasher = blake3::Hasher::new();
        for voter in table.voters.iter().chain(table.incoming.iter().flatten()) {
            hasher.update(&voter.0);
        }
        for row in &table.rows {
            hasher.update(row.service.as_bytes()).update(&row.ordinal.to_le_bytes());
            hasher.update(&row.active.0).update(&row.epoch.0.to_le_bytes());
        }
        Self { hash: hasher.finalize(), since: table.version }
    }

    /// Updates the hash for a table that is being written.
    pub(super) fn follow(&mut self, table: &Table) {
        let next = Self::of(table);
        if next.hash != self.hash {
            *self = next;
        }
    }
}

impl Authority {
    /// An active asks for support. Returns the answer, if there is one.
    pub(crate) fn support(
        &mut self,
        ctx: &CallContext<'_>,
        from: NodeId,
        want: WantSupport,
    ) -> Option<Support> {
        let WantSupport { instance, epoch, sent, lease_ms } = want;
        let row =
            self.table.row(&instance).filter(|row| !ctx.seems_deaf(row, self.preset.lease))?;

        let is_voter = self.table.incoming.is_none() && self.table.voters.contains(&ctx.me.id());
        let is_active = row.active == from && row.epoch == epoch && !row.lost;
        // A table that waits for the promises to end must not wait forever. The table no longer counts if its master
        // has died.
        let is_awaited = self.offered.is_some() && ctx.now < self.master_due;
        // After a power cut, this voter knows only from its disk which tables it must defer.
        let is_durable = self.durable >= self.holders.since;
        // The partner begins its generation without this voter, so no promise made here would hold.
        let has_vote = is_voter && self.abdicated_for().is_none();
        if !has_vote || !is_active || !is_durable || is_awaited || self.has_master(ctx.now) {
            return None;
        }

        // The silence after a restart lasts only as long as the longest lease that is durable.
        let lease_ms = lease_ms.min(self.stored.lease_ms);
        self.supported.retain(|_, promise| promise.binds(ctx.now));
        let promise = self.supported.entry(instance.clone()).or_default();
        promise.extend(ctx.now, Duration::from_millis(u64::from(lease_ms)));
        Some(Support { instance, epoch, sent, lease_ms, voters: self.table.voters.clone() })
    }

    /// Whether a master can grant leases, as far as this voter knows. Support would only delay that master's takeovers.
    fn has_master(&self, now: Time) -> bool {
        match self.role {
            Role::Leader(_) => self.leadership(now).is_some(),
            Role::Follower | Role::PreCandidate(_) | Role::Candidate(_) => {
                now < self.master_due
                    && self.committed.term == self.term
                    && now >= self.restart_wait_until
            }
        }
    }

    /// Whether any active may rely on the support of this voter.
    pub(super) fn supports_any(&self, now: Time) -> bool {
        self.supported.values().any(|promise| promise.binds(now))
    }

    /// Whether a promise forbids that this row of the written table becomes `next`.
    pub(super) fn must_keep(&self, row: &Row, next: Option<&Row>, now: Time) -> bool {
        // A late table of an old term may have an earlier epoch.
        let is_harmless = |next: &Row| {
            if next.active == row.active {
                return next.epoch >= row.epoch;
            }
            next.epoch > row.epoch && next.given_up_by() == Some(row.active)
        };
        let promise = self.supported.get(&row.instance());
        // During the silence after a restart, a voter acts as if it had promised every active.
        let binds =
            now < self.restart_wait_until || promise.is_some_and(|promise| promise.binds(now));
        binds && !next.is_some_and(is_harmless)
    }

    /// Whether a promise, remembered or forgotten, forbids writing this table now.
    pub(super) fn must_defer(&self, ctx: &CallContext<'_>, next: &Table) -> bool {
        let (table, now) = (&self.table, ctx.now);
        let may_bind = now < self.restart_wait_until || self.supports_any(now);
        // The next voters know nothing of the promises.
        let has_other_voters = (&next.voters, &next.incoming) != (&table.voters, &table.incoming);
        let must_keep_row = |row: &Row| self.must_keep(row, next.row(&row.instance()), now);

        let has_duties = table.voters.contains(&ctx.me.id()) && !table.rows.is_empty();
        may_bind && has_duties && (has_other_voters || table.rows.iter().any(must_keep_row))
    }
}
