//! `export`: writes a state to an archive.
//!
//! The state is fetched through the mesh. If that fails, it is read from the store of this board, which needs no daemon
//! and no key.

#![warn(clippy::disallowed_methods)]

use std::path::Path;

use hedgerow::control::schema::{BoardRole, Status};
use hedgerow::net::Home;
use hedgerow::orders::{Error, StateAt, StateReader};
use hedgerow_copies::offline::{Stored, Unreadable};
use hedgerow_core::interface::io::StateView;
use hedgerow_replication::CkptId;
use hedgerow_volume::parts::Source;

use super::at::At;
use super::output::write;
use super::{ask, by_time};
use crate::base::context::Context;
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::base::names::ShortName;

/// The state in an archive.
pub(crate) struct Archived {
    pub(crate) state: CkptId,
    /// When its board stored it, unix seconds.
    pub(crate) at: Option<u64>,
    /// Why it may be older than the state that was asked for.
    pub(crate) doubt: Option<String>,
    /// Whether a fault is the reason for that. Without a daemon or a key, a stored state is all that can be expected.
    pub(crate) is_incomplete: bool,
}

/// Writes a state to `file`. Without `wanted`, it is the present state.
pub(crate) async fn export(
    context: &Context,
    name: &ShortName,
    wanted: Option<At>,
    file: &Path,
) -> Outcome<Archived> {
    let failure = match from_mesh(context, name, wanted).await {
        Ok(reader) => {
            let doubt =
                reader.doubt().map(|why| format!("it comes from {}, and {why}", reader.board()));
            let (state, at, to) = (reader.manifest().ckpt, reader.at(), file.to_owned());
            let home = context.home.clone();
            let written = reader.read_parts(move |state| write(state, &to, &home)).await;
            written.map_err(Error::Refused)??;
            return Ok(Archived { state, at, is_incomplete: doubt.is_some(), doubt });
        }
        Err(failure) if context.is_client() => return Err(failure),
        Err(failure) => failure,
    };
    match from_store(context, name, wanted, file).await {
        stored if is_locked_out(&failure) => stored,
        Err(local) if local.exit == Exit::NotFound => Err(failure),
        Ok(stored) if !matches!(wanted, Some(At::State(_))) => {
            Ok(Archived { doubt: Some(failure.message), is_incomplete: true, ..stored })
        }
        stored => stored,
    }
}

pub(crate) async fn from_mesh(
    context: &Context,
    name: &ShortName,
    wanted: Option<At>,
) -> Outcome<StateReader> {
    let at = match wanted {
        None => StateAt::Present,
        Some(At::State(id)) => StateAt::Named(id),
        Some(At::Time(time)) => {
            let listed = ask(context, name).await?;
            StateAt::Named(by_time::choose_for(context, name, &listed, time).await?.id)
        }
    };
    let reader = match context.orders().read_state_in_parts(&name.to_string(), at).await {
        Err(error) if matches!(error.code(), "no-such-state" | "not-found") => {
            return Err(Failure::new(Exit::NotFound, error.code().to_owned(), error.to_string()));
        }
        read => read?,
    };
    reader.ok_or_else(|| {
        let message =
            format!("{name} has no snapshot: it has no state folder, or it has never run");
        Failure::new(Exit::NotFound, "no-such-state", message)
    })
}

/// Whether the failure means that this command has no access to states through the mesh.
fn is_locked_out(failure: &Failure) -> bool {
    failure.exit == Exit::NoDaemon
        || matches!(&*failure.code, "no-operator" | "remote-off" | "refused")
}

/// Writes a state from the store of this board.
async fn from_store(
    context: &Context,
    name: &ShortName,
    wanted: Option<At>,
    file: &Path,
) -> Outcome<Archived> {
    let (home, mut log) = (Home::at(&context.home), None);
    let Some(stored) = home.stored_states(&name.to_string()).map_err(unreadable)? else {
        return Err(elsewhere(context, name, wanted).await);
    };
    let Some((ckpt, at)) = choose(&stored, wanted) else {
        return Err(elsewhere(context, name, wanted).await);
    };
    let mut archived = Archived { state: ckpt, at, doubt: None, is_incomplete: false };
    if wanted.is_none() {
        check_newest(context, name).await?;
        let name = name.to_string();
        let doubt = match home.writes_log(&name) {
            true => {
                "this board was the active one, and does not sync its own write log. After a crash, export on the \
                     standby, or use the operator's key"
            }
            false => "only the store of this board could be read",
        };
        archived.doubt = Some(doubt.to_owned());
        log = home.write_log_behind(&name, ckpt);
    }
    let archive = |state: &mut dyn Source| write(state, file, &context.home);
    if let Some(error) = stored.read(ckpt, log.as_deref(), archive, unreadable)? {
        archived.doubt = Some(format!("its write log cannot be applied: {error}"));
        archived.is_incomplete = true;
    }
    Ok(archived)
}

/// Refuses on a board that is neither active nor standby, because its newest state is outdated. This check needs the
/// daemon.
async fn check_newest(context: &Context, name: &ShortName) -> Outcome {
    let (Ok(listed), Ok(status)) =
        (ask(context, name).await, context.client().get::<Status>("/v1/status").await)
    else {
        return Ok(());
    };
    let here = |state: &&StateView| state.board == status.name;
    let Some(other) =
        listed.states.iter().find(|state| !here(state) && state.board_role() != BoardRole::Other)
    else {
        return Ok(());
    };
    if listed.states.iter().find(here).is_none_or(|state| state.board_role() != BoardRole::Other) {
        return Ok(());
    }
    let message = format!(
        "this board has only older snapshots of {name}: export on {}, or choose one of them with `--at`",
        other.board
    );
    Err(Failure::new(Exit::Failed, "older-states", message))
}

/// The wanted state among the complete ones, and when this board stored it.
fn choose(stored: &Stored, wanted: Option<At>) -> Option<(CkptId, Option<u64>)> {
    let states = stored.states().into_iter();
    match wanted {
        // The numbers of epoch 0 are hashes, so only the time orders those states.
        None => states.max_by_key(|(id, at)| (id.epoch, at.filter(|_| id.epoch == 0))),
        Some(At::State(id)) => {
            let ckpt = CkptId { epoch: id.epoch.0, seq: id.seq };
            states.into_iter().find(|state| state.0 == ckpt)
        }
        Some(At::Time(time)) => {
            let old_enough = states.filter(|(_, at)| at.is_some_and(|at| at <= time));
            old_enough.max_by_key(|(_, at)| *at)
        }
    }
}

/// The error for a state that is not on this board. It names the boards that have states, if the daemon knows them.
async fn elsewhere(context: &Context, name: &ShortName, wanted: Option<At>) -> Failure {
    let what = if wanted.is_some() { "such a snapshot" } else { "a snapshot" };
    let mut message = format!("this board does not have {what} of {name}");
    match (ask(context, name).await, wanted) {
        (Ok(listed), Some(At::Time(time)))
            if !listed.states.is_empty()
                && let Err(why) = by_time::choose(&listed, time) =>
        {
            return why.failure(context, name, &listed);
        }
        (Ok(listed), _) if !listed.states.is_empty() => {
            let mut boards: Vec<&str> = listed.states.iter().map(|state| &*state.board).collect();
            boards.sort_unstable();
            boards.dedup();
            message += &format!(
                ". `{}` lists the snapshots on {}: run this command on one of them",
                context.command(&format!("states {name}")),
                boards.join(", ")
            );
        }
        (Ok(_), _) => {
            message += ", and no other board does. `checkpoint` makes one";
        }
        (Err(error), _) if error.exit == Exit::NoDaemon => {
            message += ". Start the board to see which one does, or look on the others";
        }
        (Err(error), _) => message = error.message,
    }
    Failure::new(Exit::NotFound, "no-such-state", message)
}

fn unreadable(error: Unreadable) -> Failure {
    match error {
        Unreadable::Folder { path, source } => exit::fault("read", &path, &source),
        _ => Failure::new(
            Exit::Folder,
            "unreadable",
            format!("the snapshot cannot be read: {error}"),
        ),
    }
}
