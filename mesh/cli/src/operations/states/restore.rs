//! `restore`: starts a service again from an older state.

use hedgerow::control::schema::{ExtendedStatesView, UndoStateView};
use hedgerow_copies::state::{ckpt, parse_state};
use serde::Serialize;

use super::ask;
use super::at::{self, At};
use super::by_time::{self, Target};
use super::changes::{self, Changes};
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

/// A restore whose state is chosen. Nothing is changed yet.
pub(crate) struct Restore {
    name: ShortName,
    target: Target,
    listed: Option<ExtendedStatesView>,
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
    Restore::prepare(context, name, wanted).await?.run(context).await
}

impl Restore {
    pub(crate) async fn prepare(context: &Context, name: &ShortName, wanted: At) -> Outcome<Self> {
        let name = instances::shown(context, name).await;
        let listed = ask(context, &name).await;
        let id = match wanted {
            At::State(id) => id,
            At::Time(time) => {
                let listed = listed?;
                if !listed.silent.is_empty() {
                    let silent = listed.silent.join(", ");
                    context
                        .note(&format!("Without the snapshots of {silent}, which did not answer."));
                }
                let target = by_time::choose_for(context, &name, &listed, time).await?;
                return Ok(Self { name, target, listed: Some(listed) });
            }
        };

        // A board that does not answer may be the one that runs the service, with an older release. That board says what
        // is wrong if it does not have this state.
        let (listed, state) = (listed.ok(), ckpt(id).to_string());
        let complete = listed.as_ref().filter(|listed| listed.silent.is_empty());
        let stored = complete.and_then(|it| it.states.iter().find(|it| it.state == state));
        let is_kept = listed.iter().flat_map(|it| it.undo_states()).any(|it| it.state == state);
        if id.is_given() && stored.is_none() && !is_kept {
            // The master would accept the order, and the service would wait for an upload.
            let list = context.command(&format!("states {name}"));
            let message =
                format!("no board has the snapshot {state} of {name}. `{list}` lists them");
            return Err(Failure::new(Exit::NotFound, "no-such-state", message));
        }
        Ok(Self { target: Target::listed(listed.as_ref(), id, stored), name, listed })
    }

    /// What the restore would change.
    pub(crate) async fn changes(&self, context: &Context) -> Outcome<Changes> {
        // A state of the present data would push the second newest one out, unless something else keeps that.
        let states = self.listed.iter().flat_map(|it| &it.states);
        let mut ids = Vec::from_iter(states.clone().filter_map(|it| parse_state(&it.state)));
        ids.sort_unstable();
        ids.dedup();
        let id = self.target.id;
        let is_pinned = states.filter(|it| it.pinned).any(|it| parse_state(&it.state) == Some(id));
        let is_at_risk =
            !id.is_given() && !is_pinned && ids.iter().rev().take(2).any(|it| *it == id);

        let present = ids.last().copied().filter(|_| is_at_risk);
        changes::between(context, &self.name, present, &self.target).await
    }

    pub(crate) async fn run(self, context: &Context) -> Outcome<OrderResult<Restored>> {
        let Self { name, target: Target { id, at, is_at_hand }, listed } = self;
        context.orders().restore_state(&name.to_string(), id, is_at_hand).await?;

        let (object, state) = (name.to_string(), ckpt(id).to_string());
        let which = at::described(id.epoch.0, id.seq, at);
        let has_history = listed.is_some_and(|it| it.history.iter().any(|it| it.to.is_none()));
        let rewind = match has_history {
            true => ask(context, &name).await.ok().and_then(|mut it| it.rewinds.pop()),
            false => None,
        };
        let undo = rewind.filter(|it| it.state == state).map_or(String::new(), |it| {
            let command = format!("restore {name} --at {}", at::argument(it.at.saturating_sub(1)));
            context.hint("To undo this, run `{}`. ", &command)
        });

        let way_back = way_back(context, std::slice::from_ref(&object)).await;
        let sentence = format!("{name} runs again from {which}. {undo}{way_back}");
        Ok(OrderResult { value: Restored { done: "restored", object, state, at }, sentence })
    }
}

/// Says how to get back the files that a restore of these services has replaced.
pub(crate) async fn way_back(context: &Context, services: &[String]) -> String {
    let filter = if let [name] = services { format!(" {name}") } else { String::new() };
    let mut text = format!(
        "The files that {} had until now are set aside{}.",
        services.join(", "),
        context.hint(
            ": `{}` shows their folder, and how to get them back",
            &format!("prune --dry-run{filter}")
        ),
    );

    for name in services.iter().filter_map(|it| it.parse::<ShortName>().ok()) {
        let Ok(listed) = ask(context, &name).await else { continue };
        let Some(UndoStateView { state, at, .. }) = listed.before_restores.first() else {
            continue;
        };
        text += &format!(
            " But the restore of {name} at {} had no space for such a copy. The snapshot {state} has those files, and a \
             full disk can remove it{}.",
            at::local(*at),
            context.hint(": `{}` saves them", &format!("export {name} FILE.tar --at {state}"))
        );
    }
    text
}
