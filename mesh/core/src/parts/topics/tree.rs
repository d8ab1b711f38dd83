//! The broadcast tree. A batch carries the boards that still need it, so no board keeps state about a tree.

use core::cmp::Reverse;
use std::sync::Arc;

use super::queues::{Queued, Queues, Sealed};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::wire::WIRE_TOPICS;

/// The most copies of a batch that one board sends.
pub(super) const FANOUT: usize = 12;

/// Splits the targets into groups, and gives each group to its best board. Returns those boards.
pub(super) fn send(
    ctx: &CallContext<'_>,
    queues: &mut Queues,
    sealed: &Arc<Sealed>,
    mut targets: Vec<NodeId>,
    may_detour: bool,
) -> Vec<NodeId> {
    let is_valid = |it: &NodeId| {
        *it != ctx.me.id() && ctx.members.is_up(it) && ctx.both_speak(it, WIRE_TOPICS)
    };
    targets.retain(is_valid);
    targets.sort_unstable();
    targets.dedup();
    let mut hops = Vec::new();
    for group in groups(&targets) {
        let rank = |node: &&NodeId| {
            let board = ctx
                .members
                .get(node)
                .map(|it| (it.record.link_cost, Reverse(it.record.board.class)));
            (ctx.links.is_unreachable(node), queues.is_slow(node, ctx.now), board)
        };
        let Some(best) = group.iter().min_by_key(rank) else { continue };
        // A firewall or a broken route may separate just these two boards.
        let needs_detour = may_detour && ctx.links.is_unreachable(best);
        let others = ctx.links.usable().take_while(|_| needs_detour);
        let hop = *others.filter(|it| is_valid(it)).min_by_key(rank).unwrap_or(best);
        let is_detour = hop != *best;
        let forward_to = group.iter().filter(|it| **it != hop).copied().collect();
        let may_detour = may_detour && !ctx.links.is_unreachable(&hop);
        queues.push(
            hop,
            Queued { sealed: sealed.clone(), forward_to, is_detour, may_detour, since: ctx.now },
        );
        hops.push(hop);
    }
    hops
}

/// Groups of neighbouring ids, so that publishers mostly choose the same forwarders, and share their links.
fn groups(targets: &[NodeId]) -> impl Iterator<Item = &[NodeId]> {
    targets.chunks(targets.len().div_ceil(FANOUT).max(1))
}
