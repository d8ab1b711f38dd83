//! `recover`: continues after boards are gone permanently.

use hedgerow::control::schema::{
    BoardState, ExtendedNodeView, ExtendedStatus, InstanceView, ServiceState,
};
use hedgerow::orders::Error;
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::order::Action;
use hedgerow_sys::clock::unix_now;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::{Done, OrderResult};
use crate::base::text;
use crate::operations::{board_lookup, states};

const NOT_FORCED: &str = "a recovery may lose changes that only the missing boards have, and if these boards are still \
    running, a service may run twice. If you are sure that they are switched off or gone permanently, repeat the command with --force";
const RISK_OF_MESH: &str = "\nServices continue without what the missing boards have written since the last contact. That is \
    set aside when they return. If one of them still runs, services run twice: switch it off.";

/// An instance, and the board whose copy it is to continue with.
struct Source {
    instance: ShortName,
    board: String,
    node: NodeId,
}

/// Continues with one service on the board `from`, or with the whole mesh on this board. In the second case, each instance
/// of which only the follower is left continues there.
///
/// # Errors
/// This folder has no operator's key, the master refuses, or there is nothing to recover.
pub(crate) async fn recover(
    context: &Context,
    service: Option<&ShortName>,
    from: Option<&str>,
    dead: &[String],
    force: bool,
) -> Outcome<OrderResult<Done>> {
    // Without `force`, the refusal comes before any other error.
    let gone = look_up(context, dead).await;
    let sources = match (service, from) {
        (Some(service), Some(from)) => {
            named_source(context, service, from).await.map(|it| vec![it])
        }
        (Some(service), None) => Err(no_source(context, service)),
        (None, _) => last_followers(context, gone.as_deref().unwrap_or_default()).await,
    };

    let mut ages = Vec::new();
    for source in sources.iter().flatten() {
        let Source { instance, board, .. } = source;
        let unknown = || format!("The age of the copy of {instance} on {board} is unknown.");
        ages.push(age_of_copy(context, source).await.unwrap_or_else(unknown));
    }
    if !force {
        let sentences: Vec<&str> = ages.iter().map(String::as_str).collect();
        let message = [NOT_FORCED, &sentences.join(" ")].join(". ");
        return Err(Failure::new(Exit::Usage, "not-forced", message.trim_end_matches(['.', ' '])));
    }
    ages.iter().for_each(|age| context.note(age));

    let (gone, sources) = (gone?, sources?);
    if service.is_none() {
        recover_mesh(context, gone).await?;
    }
    start_from(context, &sources, service.is_none()).await?;

    let (object, risk) = match service {
        Some(service) => (service.to_string(), ""),
        None => ("the mesh".to_owned(), RISK_OF_MESH),
    };
    let sentence = format!(
        "{object} is recovered by force. It may take ten seconds until everything runs again{}.{risk}",
        context.hint("; `{}` shows it", "status")
    );
    Ok(OrderResult { value: Done { done: "recovered".to_owned(), object }, sentence })
}

async fn look_up(context: &Context, boards: &[String]) -> Outcome<Vec<NodeId>> {
    let mut found = Vec::new();
    for board in boards {
        found.push(board_lookup::board(context, board).await?.node);
    }
    Ok(found)
}

async fn named_source(context: &Context, service: &ShortName, board: &str) -> Outcome<Source> {
    let board = board_lookup::board(context, board).await?;
    Ok(Source { instance: service.clone(), board: board.name, node: board.node })
}

fn no_source(context: &Context, service: &ShortName) -> Failure {
    let message = format!(
        "name the board that is to run {service} with --from; `{}` on each board lists the snapshots that it has",
        context.command(&format!("why {service}"))
    );
    Failure::new(Exit::Usage, "no-source", message)
}

/// The instances that should run, and whose follower is the only one of their boards that is left. A board counts as gone
/// only if the operator has named it: one that merely does not answer may have newer data.
async fn last_followers(context: &Context, gone: &[NodeId]) -> Outcome<Vec<Source>> {
    let status: ExtendedStatus = context.client().get("/v1/status").await?;
    let is_gone = |board: &NodeId| {
        let known = status.nodes.iter().find(|it| it.node == *board);
        gone.contains(board) || known.is_none_or(|it| it.board_state() == BoardState::Left)
    };
    let source = |view: &InstanceView| {
        let follower = status.followers.get(&view.instance).filter(|follower| follower.up)?;
        let (board, node) = (follower.board.clone(), follower.node);
        let instance = view.instance.parse().ok()?;
        let is_stopped = view.service_state() == ServiceState::Stopped;
        let is_last = view.boards.iter().all(|board| *board == node || is_gone(board));
        (is_last && !is_stopped).then_some(Source { instance, board, node })
    };
    Ok(status.workloads.iter().filter_map(source).collect())
}

/// Orders each start. One that fails does not keep the others from starting.
async fn start_from(context: &Context, sources: &[Source], is_mesh_recovered: bool) -> Outcome {
    let mut outcome = Ok(());
    for Source { instance, board, node } in sources {
        let action = Action::Recover { service: instance.to_name(), from: *node };
        let Err(error) = context.orders().order(action).await else { continue };
        if is_mesh_recovered {
            let again = context.command(&format!("recover {instance} --from {board} --force"));
            context.note(&format!("The mesh is recovered, but not {instance}. Try `{again}`."));
        }
        outcome = outcome.and(Err(error.into()));
    }
    outcome
}

/// A sentence about the newest data of an instance on a board. None: that board names none.
async fn age_of_copy(context: &Context, source: &Source) -> Option<String> {
    let Source { instance, board, node } = source;
    let listed = states::ask(context, instance).await.ok()?;
    let held = listed.base.states.iter().filter(|state| state.node == *node);
    let stored = held.filter_map(|state| state.at).max()?;
    let periods = listed.history.iter().filter(|period| period.board == *board);
    let logged = periods.filter_map(|period| period.changes.iter().map(|it| it.to).max()).max();

    let when = |unix: u64| {
        let ago = text::ago(unix_now().saturating_sub(unix).saturating_mul(1000));
        format!("{}, {ago} ago", states::local(unix))
    };
    Some(match logged {
        Some(logged) => format!(
            "The copy of {instance} on {board} has no write after {}.",
            when(logged.max(stored))
        ),
        None => format!(
            "The newest snapshot of {instance} on {board} is of {}. It may lack all later writes. With the write log, \
             the service keeps those that this board has.",
            when(stored)
        ),
    })
}

/// Lets this board decide alone.
async fn recover_mesh(context: &Context, gone: Vec<NodeId>) -> Outcome {
    let status: ExtendedStatus = context.client().get("/v1/status").await?;
    if context.is_client() {
        context.note(&format!("The entry board {} decides alone at first.", status.name));
    }
    let action = Action::RecoverMesh {
        dead: List::capped(gone),
        begins: status.recoveries + 1,
        alone: Some(status.node),
    };
    let members: Vec<ExtendedNodeView> = context.client().get("/v1/nodes").await?;
    let boards =
        members.iter().filter(|it| it.base.board_state() != BoardState::Left && !it.witness);
    let is_pair = boards.count() == 2;
    // A token of the API must not get the rights of the folder's owner.
    let is_owner = context.is_command_line() && !context.is_client();
    match context.orders().order(action.clone()).await {
        Err(Error::NoOperator { .. }) if is_pair && is_owner => {
            Ok(context.orders().order_as_survivor(action).await?)
        }
        result => Ok(result?),
    }
}
