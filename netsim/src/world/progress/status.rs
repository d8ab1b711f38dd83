//! A model of the verdict of `hedgerow status`.
//!
//! The facts are the node's own. The agent sorts them into problems and notices (`mesh/src/agent/problems.rs`), and
//! the agent does not run here. So this model lists the reasons that are no problem, and counts all others as problems.

use hedgerow_core::interface::reason::{Reason, ServiceReason};
use hedgerow_core::interface::views::FsyncState;
use hedgerow_core::service::order::Instance;
use hedgerow_core::words::Terms;

use crate::board::Board;
use crate::time::Nanos;

/// Whether the board shows no problem with the mesh, with a board, or with this instance.
pub(super) fn says_all_is_well(board: &Board, now: Nanos, instance: &Instance) -> bool {
    let Some(node) = &board.node else { return false };
    let Some((mesh, view)) = node.status_of(board.clock.local(now), instance) else { return false };
    mesh.down == 0
        && mesh.view_why == Reason::Nothing
        && mesh.master.is_some_and(|it| it.voters_up as usize * 2 > it.voters.len())
        && !view.failing
        && view.fsync != FsyncState::Waiting.name()
        && is_harmless(&view.why)
        && !node.board_findings(Terms::COMMANDS).iter().any(|it| it.is_problem)
}

fn is_harmless(reason: &Reason) -> bool {
    use ServiceReason as R;
    let Reason::Service(reason) = reason else { return true };
    matches!(
        reason,
        R::Starting
            | R::Moving
            | R::FinishesClients
            | R::NoStandby
            | R::StandbyReplaced
            | R::StandbyFilling
            | R::StandbyFetching
            | R::AwaitsVersion
            | R::CopiedSeldom(_)
            | R::OlderStatesGone
    )
}
