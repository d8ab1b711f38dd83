//! `restore`: starts a service again from an older state.

use hedgerow_core::interface::views::BoardRole;
use serde::Serialize;

use super::at::{self, At};
use super::{ask, by_time};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::instances;
use crate::base::names::ShortName;
use crate::base::output::OrderResult;

/// `hedgerow restore`.
#[derive(Serialize)]
pub(crate) struct Restored {
    /// `restored`.
    done: &'static str,
    /// The service.
    object: String,
    /// The state.
    pub(crate) state: String,
    /// When the board stored the state, in unix seconds by the clock of that board.
    at: Option<u64>,
}

/// Starts a service again from an older state.
///
/// # Errors
/// There is no such service or state, this folder has no operator's key, or the service does not run with the state.
pub(crate) async fn restore(
    context: &Context,
    name: &ShortName,
    wanted: At,
) -> Outcome<OrderResult<Restored>> {
    let name = &instances::shown(context, name).await;
    let listed = ask(context, name).await;
    let kept = listed.as_ref().map(|it| it.before_updates.clone()).unwrap_or_default();
    let left_behind = listed.as_ref().map(|it| it.before_takeovers.clone()).unwrap_or_default();
    let (id, found) = match wanted {
        // The board that runs the service says what is wrong if it does not have this state.
        At::State(id) => {
            let state = format!("{}.{}", id.epoch.0, id.seq);
            // A board that does not answer may be the one that runs the service, with an older release.
            let listed = listed.ok().filter(|listed| listed.silent.is_empty());
            (
                id,
                listed.and_then(|it| it.base.states.into_iter().find(|found| found.state == state)),
            )
        }
        At::Time(time) => {
            let listed = listed?;
            if !listed.silent.is_empty() {
                let silent = listed.silent.join(", ");
                context.note(&format!("Without the states of {silent}, which did not answer."));
            }
            let chosen = by_time::choose_for(context, name, &listed, time)?;
            (chosen.id, chosen.stored)
        }
    };
    let state = format!("{}.{}", id.epoch.0, id.seq);
    let kept = kept.iter().find(|it| it.state == state);
    let is_left_behind = left_behind.iter().any(|it| it.state == state);
    if id.is_given() && found.is_none() && kept.is_none() && !is_left_behind {
        // The master would accept the order, and the service would wait for an upload.
        let list = context.command(&format!("states {name}"));
        let message = format!("no board has the state 0.{} of {name}. `{list}` lists them", id.seq);
        return Err(Failure::new(Exit::NotFound, "no-such-state", message));
    }
    let is_on_active =
        !is_left_behind && found.as_ref().is_none_or(|it| it.board_role() == BoardRole::Active);
    context.orders().restore_state(&name.to_string(), id, is_on_active).await?;
    let done = Restored {
        done: "restored",
        object: name.to_string(),
        state,
        at: kept.map(|it| it.at).or(found.and_then(|found| found.at)),
    };
    let of = done.at.map(|unix| format!(", of {}", at::local(unix))).unwrap_or_default();
    let way_back = way_back(context, &[name.to_string()]);
    let sentence = format!("{name} runs again from state {}{of}. {way_back}", done.state);
    Ok(OrderResult { value: done, sentence })
}

/// Says how to get back the files that a restore of these services has replaced.
pub(crate) fn way_back(context: &Context, services: &[String]) -> String {
    let filter = if let [name] = services { format!(" {name}") } else { String::new() };
    format!(
        "The files that {} had until now are set aside{}{}.",
        services.join(", "),
        context.hint(": `{}` shows their folder", &format!("prune --dry-run{filter}")),
        context.hint(". To get them back, stop the service, and use `{}` on that board", "cp -a")
    )
}
