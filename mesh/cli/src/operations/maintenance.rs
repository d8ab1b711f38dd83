//! Maintenance by an operator: `drain`, `undrain`, `forget` and `checkpoint`.

use hedgerow::control::schema::{BoardState, NodeView, Status};
use hedgerow_core::base::id::{Incarnation, NodeId};
use hedgerow_core::service::order::Action;
use hedgerow_core::state::holdings::PINNED_MAX;

use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::{Done, OrderResult};
use crate::operations::{board_lookup, scheduled};

/// Drains a board, so that it hosts no service and does not vote. With `drained` false, undoes that.
///
/// # Errors
/// There is no such board, this folder has no operator's key, or the master refuses.
pub(crate) async fn drain(
    context: &Context,
    object: &str,
    drained: bool,
) -> Outcome<OrderResult<Done>> {
    let board = board_lookup::board(context, object).await?;
    // Read before the order, because a move leaves a service without a ready standby for a moment.
    let status: Option<Status> = context.client().get("/v1/status").await.ok();
    context.orders().order(Action::Drain { node: board.node, drained }).await?;
    let done = if drained { "drained" } else { "undrained" };
    let done = Done { done: done.to_owned(), object: board.name };
    let sentence = match drained {
        true => format!(
            "{} is being drained: its services move to other boards, and it gets no new ones.{}{}",
            done.object,
            context.hint(" `{}` shows when that is done.", "status"),
            status.map(|it| staying(&it, board.node)).unwrap_or_default()
        ),
        false => format!("{} may run services and vote again.", done.object),
    };
    Ok(OrderResult { value: done, sentence })
}

/// A line for each instance on this board that has no ready standby to move to.
fn staying(status: &Status, board: NodeId) -> String {
    let mut lines = String::new();
    for it in status.workloads.iter().filter(|it| it.boards.first() == Some(&board)) {
        if !it.ready && !it.is_everywhere() {
            let why = if it.why.is_empty() { "it has none now" } else { it.why.as_str() };
            let line =
                format!("\n{} may stay there until it has a ready standby: {why}", it.instance);
            lines.push_str(&line);
        }
    }
    lines
}

/// Takes a board that is gone permanently out of the mesh.
///
/// # Errors
/// As for [`drain`].
pub(crate) async fn forget(context: &Context, object: &str) -> Outcome<OrderResult<Done>> {
    let board = board_lookup::absent_board(context, object).await?;
    let incarnation = Incarnation(board.incarnation);
    let status: Status = context.client().get("/v1/status").await?;
    if let Err(error) =
        context.orders().order(Action::Forget { node: board.node, incarnation }).await
    {
        let mut failure = Failure::from(error);
        if failure.code == "still-needed" {
            failure.message = without_standby(context, &status, &board).unwrap_or(failure.message);
        }
        return Err(failure);
    }
    let is_successor = |it: &NodeView| it.name == board.name && it.board_state() == BoardState::Up;
    let who = match status.nodes.iter().any(is_successor) {
        true => {
            format!("The new {0} stays. The old {0} ({1:.6})", board.name, board.node.to_string())
        }
        false => board.name.clone(),
    };
    let done = Done { done: "forgotten".to_owned(), object: board.name };
    let sentence = format!(
        "{who} is forgotten. If it ever starts again, it is a member again.{}",
        context.hint(" To lock it out: `{}`", &format!("ticket revoke --node {}", board.node))
    );
    Ok(OrderResult { value: done, sentence })
}

/// What to do about each instance that has only this board. No standby will take those over.
fn without_standby(context: &Context, status: &Status, board: &NodeView) -> Option<String> {
    let (hedgerow, mut lines) = (context.command(""), String::new());
    for it in status.workloads.iter().filter(|it| it.boards == [board.node]) {
        let name = &it.instance;
        lines += &match scheduled::BACKUP.looks_like(it) {
            true => format!(
                "\n  {name}: repeat `{hedgerow}backup DIR --schedule CRON` for another board, which replaces this job. \
                 Or end the scheduled backups with `{hedgerow}rm {name} --force`"
            ),
            false => format!(
                "\n  {name}: if `{hedgerow}states {name}` lists a snapshot on another board, run \
                 `{hedgerow}recover {name} --from BOARD --force`. If not, run `{hedgerow}rm {name} --force`, \
                 and then restore a backup or run the file again"
            ),
        };
    }
    (!lines.is_empty()).then(|| {
        format!(
            "{} has services without a standby. Move or remove each, and repeat this command:{lines}",
            board.name
        )
    })
}

/// Makes a checkpoint of a service now.
///
/// # Errors
/// There is no such service, this folder has no operator's key, or the master refuses.
pub(crate) async fn checkpoint(context: &Context, name: &ShortName) -> Outcome<OrderResult<Done>> {
    let made = context.orders().checkpoint(&name.to_name()).await?;
    // Scripts know this word.
    let done = Done { done: "asked".to_owned(), object: name.to_string() };
    if let Some(state) = made.checkpoint {
        let back = context.hint("; `{}` goes back to it", &format!("restore {name} --at {state}"));
        let sentence = format!(
            "The checkpoint {state} of {name} is made{back}. Only its active pins it, and keeps its last {PINNED_MAX} checkpoints."
        );
        return Ok(OrderResult { value: done, sentence });
    }
    let sentence = format!(
        "The board that runs {} was asked to make a checkpoint{}.",
        done.object,
        context.hint(
            "; `{}` lists the snapshots that boards keep",
            &format!("states {}", done.object)
        )
    );
    Ok(OrderResult { value: done, sentence })
}
