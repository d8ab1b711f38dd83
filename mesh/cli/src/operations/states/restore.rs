//! `restore`: starts a service again from an older state.

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{StateView, StatesView};
use hedgerow_core::interface::views::BoardRole;
use hedgerow_core::state::table::CheckpointId;
use serde::Serialize;

use super::ask;
use super::at::{self, At};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::instances;
use crate::base::names::ShortName;
use crate::base::output::OrderResult;

/// A state is not fetched from another board if it is newer by only this many seconds.
const FETCH_THRESHOLD_S: u64 = 60;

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
    let listed = listed.map(|it| it.base);
    let (id, found) = match wanted {
        // The board that runs the service says what is wrong if it does not have this state.
        At::State(id) => {
            let state = format!("{}.{}", id.epoch.0, id.seq);
            // A board that does not answer may be the one that runs the service, with an older release.
            let listed = listed.ok().filter(|listed| listed.silent.is_empty());
            (id, listed.and_then(|it| it.states.into_iter().find(|found| found.state == state)))
        }
        At::Time(time) => {
            let listed = listed?;
            if !listed.silent.is_empty() {
                let silent = listed.silent.join(", ");
                context.note(&format!("Without the states of {silent}, which did not answer."));
            }
            let found = choose(&listed, time)
                .map_err(|oldest| no_state_old_enough(context, name, oldest))?;
            (id_of(&found)?, Some(found))
        }
    };
    let kept = kept.iter().find(|it| it.state == format!("{}.{}", id.epoch.0, id.seq));
    if id.is_given() && found.is_none() && kept.is_none() {
        // The master would accept the order, and the service would wait for an upload.
        let list = context.command(&format!("states {name}"));
        let message = format!("no board has the state 0.{} of {name}. `{list}` lists them", id.seq);
        return Err(Failure::new(Exit::NotFound, "no-such-state", message));
    }
    let is_on_active = found.as_ref().is_none_or(|it| it.board_role() == BoardRole::Active);
    context.orders().restore_state(&name.to_string(), id, is_on_active).await?;
    let done = Restored {
        done: "restored",
        object: name.to_string(),
        state: format!("{}.{}", id.epoch.0, id.seq),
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

/// The newest state that is not from after `time`, if possible on the board that runs the service. The error is the
/// time of the oldest state.
pub(super) fn choose(listed: &StatesView, time: u64) -> Result<StateView, Option<u64>> {
    let dated = || listed.states.iter().filter_map(|state| Some((state.at?, state)));
    let newest = |role: &str| {
        let fits = |(at, state): &(u64, &StateView)| *at <= time && state.role == role;
        dated().filter(fits).max_by_key(|(at, _)| *at)
    };
    let [active, standby, other] = ["active", "standby", "other"].map(newest);
    let better = |old: Option<(u64, _)>, new: Option<(u64, _)>| match (old, new) {
        (Some((old_at, _)), Some((at, _))) if at <= old_at + FETCH_THRESHOLD_S => old,
        (old, new) => new.or(old),
    };
    let best = better(better(active, standby), other);
    best.map(|(_, state)| state.clone()).ok_or_else(|| dated().map(|(at, _)| at).min())
}

pub(super) fn no_state_old_enough(
    context: &Context,
    name: &ShortName,
    oldest: Option<u64>,
) -> Failure {
    let list = context.command(&format!("states {name}"));
    let message = match oldest {
        Some(oldest) => {
            let oldest = at::local(oldest);
            format!(
                "no state of {name} is that old: the oldest one is of {oldest}. `{list}` lists them"
            )
        }
        None => format!("no board has a state of {name} with a known time. `{list}` lists them"),
    };
    Failure::new(Exit::NotFound, "no-such-state", message)
}

pub(super) fn id_of(state: &StateView) -> Outcome<CheckpointId> {
    let parts = state.state.split_once('.');
    let id = parts.and_then(|(epoch, seq)| {
        Some(CheckpointId { epoch: Epoch(epoch.parse().ok()?), seq: seq.parse().ok()? })
    });
    id.ok_or_else(|| Failure::failed(format!("`{}` is not the name of a state", state.state)))
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;

    use super::*;

    #[test]
    fn the_newest_state_that_is_old_enough_is_chosen_and_none_is_fetched_for_a_few_seconds() {
        let node = Keypair::from_seed(&[1; 32]).public();
        let state = |state: &str, role: &str, at| StateView {
            state: state.to_owned(),
            at,
            node,
            board: String::new(),
            role: role.to_owned(),
            pinned: false,
        };
        let listed = StatesView {
            service: "notes".to_owned(),
            states: vec![
                state("2.9", "active", Some(9_000)),
                state("2.5", "standby", Some(5_010)),
                state("2.4", "active", Some(5_000)),
                state("2.3", "standby", Some(3_000)),
                state("2.2", "active", None),
                state("2.1", "other", Some(1_000)),
            ],
            silent: Vec::new(),
        };
        let chosen = |time| choose(&listed, time).map(|state| state.state);
        assert_eq!(chosen(10_000).as_deref(), Ok("2.9"));
        assert_eq!(chosen(8_999).as_deref(), Ok("2.4"), "the standby has a newer one, by 10 s");
        assert_eq!(chosen(4_000).as_deref(), Ok("2.3"));
        assert_eq!(chosen(2_000).as_deref(), Ok("2.1"));
        assert_eq!(chosen(999), Err(Some(1_000)));
    }
}
