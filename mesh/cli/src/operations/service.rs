//! Orders for services, and the sentences that describe their results.

pub(crate) mod addresses;
pub(crate) mod choices;
pub(crate) mod job;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub(crate) mod logs;
pub(crate) mod placement;
pub(crate) mod preview;
pub(crate) mod reset;
pub(crate) mod route;

use hedgerow::control::schema::{InstanceView, ServiceState};
use hedgerow::orders::{Error, Pace, Started};

pub(crate) use self::choices::{Choices, RecordedOptions};
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::ShortName;
use crate::base::output::{Done, Moved, OrderResult};
use crate::base::text;
use crate::operations::board_lookup;

/// The result of an order to run a service, in one sentence.
pub(crate) fn started_result(context: &Context, started: &Started) -> OrderResult<Done> {
    let (name, sentence) = match started {
        Started::Running(first) => (first.service(), head(first)),
        Started::OnOtherBoards(name) => {
            (&**name, format!("{name} will run on every board that fits, and this board does not."))
        }
        Started::Pending(name) => {
            let ps = context.hint(": `{}` will show it", "ps");
            let sentence = format!(
                "The order for {name} was accepted, but has not reached this board yet{ps}."
            );
            (&**name, sentence)
        }
        _ => ("", "The order was accepted.".to_owned()),
    };
    OrderResult::done("ordered", name, sentence)
}

/// Prints the instance that has made an order fail.
pub(crate) fn show_stuck<T>(context: &Context, result: Result<T, Error>) -> Outcome<T> {
    if let Err(Error::NotRunning { instance: Some(instance), message }) = &result
        && context.is_command_line()
    {
        // The message may quote the cause already.
        let why = if message.contains(&instance.why) { "" } else { &instance.why };
        let shown = InstanceView { why: why.to_owned(), ..(**instance).clone() };
        context.show(&**instance, |_| to_text(&shown))?;
    }
    Ok(result?)
}

/// Moves a service to its standby, or to the board `to`. Returns when that board has become the active.
///
/// # Errors
/// There is no such service, this folder has no operator's key, or no standby is ready to take over.
pub(crate) async fn failover(
    context: &Context,
    name: &ShortName,
    to: Option<&str>,
    fast: bool,
) -> Outcome<OrderResult<Moved>> {
    let pace = if fast { Pace::Fast } else { Pace::Graceful };
    let to = match to {
        Some(board) => {
            let board = board_lookup::board(context, board).await?.node;
            let moved = context.orders().move_to(pace, &name.to_name(), board).await;
            Some(show_stuck(context, moved)?.active)
        }
        None => context.orders().move_at(pace, &name.to_name()).await?,
    };
    let moved = Moved { done: "moved".to_owned(), object: name.to_string(), to };
    let sentence = format!(
        "{name} has moved to {}. Apart from local paths, it has all that it had written to its files{}.",
        moved.to.as_deref().unwrap_or("its standby"),
        context.hint("; `{}` shows its new standby", "ps")
    );
    Ok(OrderResult { value: moved, sentence })
}

pub(crate) fn head(instance: &InstanceView) -> String {
    let InstanceView { instance: name, state, active, epoch, .. } = instance;
    match instance.service_state() {
        _ if instance.is_everywhere() && instance.is_up() => {
            format!("{name} runs here, and starts on every other board that fits.")
        }
        _ if instance.job.is_some() && instance.is_up() => job::sentence(instance),
        ServiceState::Running => format!("{name} runs on {active}, epoch {epoch}."),
        _ => format!("{name} was placed on {active}, epoch {epoch}; it is {state}."),
    }
}

pub(crate) fn to_text(instance: &InstanceView) -> String {
    let mut lines = vec![text::wrap(&head(instance), 2)];
    // An endpoint changes with each start, so published addresses are shown if there are any.
    let reach = addresses::reach(instance);
    let shown = if reach.is_empty() { &instance.endpoints } else { &reach };
    lines.extend(shown.iter().map(|endpoint| format!("  {endpoint}")));
    if !instance.why.is_empty() {
        lines.push(text::wrap(&format!("  {}", instance.why), 2));
    }
    lines.join("\n")
}
