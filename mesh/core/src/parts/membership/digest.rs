//! Anti-entropy: two boards compare digests to find out, in few bytes, which updates one of them missed (rule
//! `news-is-repaired`).
//!
//! ```text
//! A ── Summary: 64 hashes ──────────────────────▶ B   when their view hashes differ for a while,
//! A ◀── Entries: B's lines of differing buckets ── B   and occasionally with a random member
//! A ── Facts: what B lacks; Entries(reply) ──────▶ B
//! A ◀── Facts: what A lacks ────────────────────── B
//! ```

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::BTreeMap;

use rand_chacha::rand_core::Rng;

use super::Membership;
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::state::members::bucket_of;
use crate::trust::admission;
use crate::trust::ticket::Revoked;
use crate::wire::gossip::{BUCKETS, ENTRIES_MAX, Entries, Entry, Fact, Liveness, Summary};

/// Views that differ for a shorter time differ because updates are in transit.
const COMPARE_DELAY: Duration = Duration::from_secs(2);
/// The longest pause between two comparisons that change nothing.
const COMPARE_DELAY_MAX: Duration = Duration::from_secs(64);
/// How long a link to a random member is kept for a comparison.
const LINK_HOLD_TIME: Duration = Duration::from_secs(15);

/// The links whose view differs from this node's own.
#[derive(Default, Debug)]
pub(super) struct Compare {
    differing: BTreeMap<NodeId, Difference>,
}

/// How the view of a link differs. Two boards of different versions may differ as long as both run: they compare
/// ever more rarely while a comparison changes nothing.
#[derive(Debug)]
struct Difference {
    /// The hashes of both views.
    views: (u64, u64),
    /// The time of the last comparison, or the time since which the views differ.
    since: Time,
    /// The delay until the next comparison.
    pause: Duration,
}

impl Compare {
    pub(super) fn drop_link(&mut self, link: &NodeId) {
        self.differing.remove(link);
    }
}

impl Membership {
    /// A probe or its answer brought the other side's view hash.
    pub(super) fn on_view(&mut self, ctx: &mut CallContext<'_>, from: NodeId, view: u64) {
        let views = (ctx.view_hash(), view);
        if views.0 == views.1 {
            self.compare.differing.remove(&from);
            return;
        }
        let new = Difference { views, since: ctx.now, pause: COMPARE_DELAY };
        let known = self.compare.differing.entry(from).or_insert(new);
        if known.views != views {
            (known.views, known.pause) = (views, COMPARE_DELAY);
        }
        if ctx.now.since(known.since) >= known.pause {
            known.since = ctx.now;
            known.pause = (known.pause * 2).min(COMPARE_DELAY_MAX);
            self.send_summary(ctx, from);
        }
    }

    pub(super) fn send_summary(&mut self, ctx: &mut CallContext<'_>, to: NodeId) {
        let (buckets, revocations) = ctx.members.hashes();
        let directory = ctx.directory.hash();
        let summary = Summary { buckets: List::capped(*buckets), revocations, directory };
        ctx.send(to, summary);
    }

    /// Compares with all members that are up. A board without a link compares as soon as there is one.
    pub(crate) fn compare_with_all(&mut self, ctx: &mut CallContext<'_>) {
        let me = ctx.me.id();
        let up: Vec<NodeId> = ctx.members.up().map(|(node, _)| *node).collect();
        for node in up.into_iter().filter(|node| *node != me) {
            ctx.links.want_until(node, ctx.now + LINK_HOLD_TIME, ctx.now);
            if ctx.links.is_usable(&node) {
                self.send_summary(ctx, node);
            }
        }
    }

    pub(crate) fn on_summary(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        summary: &Summary,
    ) {
        let (mine, revocations) = ctx.members.hashes();
        if summary.buckets.len() != BUCKETS {
            return ctx.misbehaved(from, "a summary of the wrong length");
        }
        let differing = (0..BUCKETS)
            .filter(|bucket| mine[*bucket] != summary.buckets[*bucket])
            .fold(0, |mask, bucket| mask | 1 << bucket);
        let rest_differs =
            revocations != summary.revocations || ctx.directory.hash() != summary.directory;
        if rest_differs {
            self.send_rest(ctx, from);
        }
        if differing != 0 || rest_differs {
            send_entries(ctx, from, differing, rest_differs, false);
        }
    }

    /// Sends what is compared as a whole: revocations, the placement table, and where services can be reached.
    fn send_rest(&mut self, ctx: &CallContext<'_>, to: NodeId) {
        for (_, signed) in ctx.members.revocations() {
            self.outbox.push(to, Fact::Revoked(Box::new(signed.clone())), ctx.now);
        }
        for fact in ctx.directory.news() {
            self.outbox.push(to, fact, ctx.now);
        }
        for signed in ctx.directory.all_serving() {
            self.outbox.push(to, Fact::Serving(Box::new(signed.clone())), ctx.now);
        }
    }

    pub(crate) fn on_entries(&mut self, ctx: &mut CallContext<'_>, from: NodeId, theirs: &Entries) {
        if theirs.entries.iter().any(|e| theirs.buckets & (1 << bucket_of(&e.node)) == 0) {
            return ctx.misbehaved(from, "entries outside of their buckets");
        }
        let mut missing = ctx.members.nodes_in(theirs.buckets);
        let mut newer_there = 0;
        for entry in &theirs.entries {
            if ctx.members.is_revoked(&Revoked::Node(entry.node)) {
                continue;
            }
            missing.remove(&entry.node);
            if entry.node == ctx.me.id() {
                // Others may know an incarnation that this node forgot, for example after a restored backup.
                self.on_own_entry(ctx, from, entry);
            }
            let mine = ctx.members.get(&entry.node).map(|member| member.entry());
            let rank = |entry: &Entry| (entry.incarnation, entry.standing);
            match mine {
                Some(mine) if rank(&mine) > rank(entry) => {
                    let has_record = mine.incarnation == entry.incarnation;
                    for fact in self.facts_about(ctx, &entry.node, has_record) {
                        self.outbox.push(from, fact, ctx.now);
                    }
                }
                Some(mine) if rank(&mine) == rank(entry) => {}
                _ => newer_there |= 1 << bucket_of(&entry.node),
            }
        }
        for node in missing {
            for fact in self.facts_about(ctx, &node, false) {
                self.outbox.push(from, fact, ctx.now);
            }
        }
        if theirs.rest && !theirs.reply {
            self.send_rest(ctx, from);
        }
        if newer_there != 0 && !theirs.reply {
            send_entries(ctx, from, newer_there, false, true);
        }
    }

    /// The facts that give another board the same entry for `node`.
    pub(super) fn facts_about(
        &self,
        ctx: &CallContext<'_>,
        node: &NodeId,
        has_record: bool,
    ) -> Vec<Fact> {
        let Some(member) = ctx.members.get(node) else { return Vec::new() };
        let mut facts = Vec::new();
        if !has_record {
            facts.push(Fact::Joined(Box::new(admission::shown(member, ctx.me, ctx.members))));
        }
        match member.standing {
            Liveness::Up => {}
            Liveness::Down => {
                facts.push(Fact::Down { subject: *node, incarnation: member.incarnation() });
            }
            Liveness::Left if ctx.members.is_forgotten(node) => {
                // If the forgotten board is alive, it refutes this `Down`, whichever version it runs.
                facts.push(Fact::Down { subject: *node, incarnation: member.incarnation() });
                facts.push(Fact::Forgotten(Box::new(ctx.members.forgotten()[node].clone())));
            }
            Liveness::Left => {
                facts
                    .extend(self.leaves.get(node).map(|leave| Fact::Left(Box::new(leave.clone()))));
            }
        }
        facts
    }

    /// Occasionally compares with a random member, and dials one that is down.
    pub(super) fn compare_at_random(&mut self, ctx: &mut CallContext<'_>) {
        let interval = self.timing.wander_interval;
        self.random_compare_at =
            ctx.now + interval - interval / 8 / 256 * (ctx.rng.next_u32() >> 24);
        let me = ctx.me.id();
        // Takes the smaller of two random indexes, so members that changed recently are tried more often. Otherwise a
        // board that has just come back would wait behind all boards that have been down for long.
        let pick = |standing: Liveness, ctx: &mut CallContext<'_>| {
            let mut all: Vec<(Reverse<Time>, NodeId)> = ctx
                .members
                .iter()
                .filter(|(node, member)| member.standing == standing && **node != me)
                .map(|(node, member)| (Reverse(member.since), *node))
                .collect();
            all.sort_unstable();
            let len = all.len().max(1) as u64;
            let draws = [ctx.rng.next_u64() % len, ctx.rng.next_u64() % len];
            all.get(draws[0].min(draws[1]) as usize).map(|(_, node)| *node)
        };
        for node in [pick(Liveness::Up, ctx), pick(Liveness::Down, ctx)].into_iter().flatten() {
            ctx.links.want_until(node, ctx.now + LINK_HOLD_TIME, ctx.now);
            if ctx.links.is_usable(&node) {
                self.send_summary(ctx, node);
            }
        }
    }
}

fn send_entries(ctx: &mut CallContext<'_>, to: NodeId, wanted: u64, rest: bool, reply: bool) {
    let mut entries = List::<Entry, ENTRIES_MAX>::new();
    let mut buckets = 0;
    for bucket in (0..BUCKETS).filter(|bucket| wanted & (1 << bucket) != 0) {
        let lines: Vec<Entry> = ctx.members.entries(1 << bucket).collect();
        if entries.len() + lines.len() > ENTRIES_MAX {
            break;
        }
        buckets |= 1 << bucket;
        for line in lines {
            entries.push(line).unwrap_or_else(|_| unreachable!("room was checked above"));
        }
    }
    ctx.send(to, Entries { buckets, entries, rest, reply });
}
