//! `states` and `export`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hedgerow::orders::Error;
use hedgerow_core::interface::io::{StateView, StatesView};
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Outcome};
use crate::base::instances;
use crate::base::names::ShortName;
use crate::base::text::{self, Table, wrap};
use crate::operations::states::export::{from_mesh, from_store, is_locked_out, write};
use crate::operations::states::{At, ask, at};

/// Lists the states of a service that can be restored, with their times and boards.
///
/// # Errors
/// No agent answers, or there is no such service.
pub(crate) async fn states(context: &Context, name: &ShortName) -> Outcome {
    let listed = ask(context, name).await?;
    context.show(&listed, to_text)
}

fn to_text(listed: &StatesView) -> String {
    let mut rows: BTreeMap<usize, (&StateView, Vec<String>)> = BTreeMap::new();
    for (index, state) in listed.states.iter().enumerate() {
        let board = match &*state.role {
            "other" => state.board.clone(),
            role => format!("{} ({role})", state.board),
        };
        let kept = if state.pinned { ", kept" } else { "" };
        let known = rows.values_mut().find(|(first, _)| first.state == state.state);
        match known {
            Some((_, boards)) => boards.push(board + kept),
            None => drop(rows.insert(index, (state, vec![board + kept]))),
        }
    }
    let mut table = Table::new(&["STATE", "TIME", "BOARDS"]);
    for (state, boards) in rows.values() {
        let time = state.at.map_or_else(|| "unknown".to_owned(), at::local);
        table.row(vec![state.state.clone(), time, boards.join("; ")]);
    }
    let mut text = match rows.is_empty() {
        true => format!(
            "No board has a state of {} yet. Its active makes the first one when there is a standby.\n",
            listed.service
        ),
        false => table.render(),
    };
    if !listed.silent.is_empty() {
        let silent = listed.silent.join(", ");
        text += &wrap(&format!("No answer from {silent}: there may be more states."), 2);
    }
    text
}

/// `hedgerow export`.
#[derive(Serialize)]
struct Exported {
    /// `exported`.
    done: &'static str,
    /// The service.
    object: String,
    /// The state.
    state: String,
    /// When the board stored the state, in unix seconds by the clock of that board.
    at: Option<u64>,
    /// The archive.
    file: PathBuf,
}

/// Writes a state of a service to the archive `file`, or to standard output for `-`. Without `wanted`, it is the present
/// state.
///
/// # Errors
/// No board gives such a state, or the archive cannot be written.
pub(crate) async fn export(
    context: &Context,
    name: &ShortName,
    wanted: Option<At>,
    file: PathBuf,
) -> Outcome {
    let name = &instances::shown(context, name).await;
    let (ckpt, at) = match from_mesh(context, name, wanted).await {
        Ok(reader) => {
            if let Some(doubt) = reader.doubt() {
                let board = reader.board();
                context
                    .note(&format!("This state from {board} may lack the newest writes: {doubt}."));
            }
            let (named, to) = ((reader.manifest().ckpt, reader.at()), file.clone());
            let written = reader.read_all(move |state, chunks| write(state, chunks, &to)).await;
            written.map_err(Error::Refused)??;
            named
        }
        Err(failure) if context.is_client() => return Err(failure),
        Err(failure) => match from_store(context, name, wanted, &file).await {
            // Without a daemon or a key, only the store of this board can be read.
            Err(local) if local.exit == Exit::NotFound && !is_locked_out(&failure) => {
                return Err(failure);
            }
            written => written?,
        },
    };
    if file == Path::new("-") {
        return Ok(());
    }
    let object = name.to_string();
    let done = Exported { done: "exported", object, state: ckpt.to_string(), at, file };
    context.show(&done, |done| {
        let of = done.at.map(|unix| format!(", of {}", at::local(unix))).unwrap_or_default();
        let (object, file) = (&done.object, done.file.display());
        text::wrap(&format!("State {} of {object}{of}, is in {file}.", done.state), 2)
    })
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;

    use super::*;

    #[test]
    fn a_state_on_two_boards_has_one_line() {
        let node = Keypair::from_seed(&[1; 32]).public();
        let state = |state: &str, board: &str, role: &str, at, pinned| StateView {
            state: state.to_owned(),
            at,
            node,
            board: board.to_owned(),
            role: role.to_owned(),
            pinned,
        };
        let listed = StatesView {
            service: "notes".to_owned(),
            states: vec![
                state("16.40", "pi-1", "active", Some(1_798_030_805), false),
                state("16.40", "pi-2", "standby", Some(1_798_030_806), false),
                state("16.3", "pi-1", "active", None, true),
            ],
            silent: vec!["pi-3".to_owned()],
        };
        let text = to_text(&listed);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        assert!(
            lines[1].starts_with("16.40") && lines[1].ends_with(" pi-1 (active); pi-2 (standby)")
        );
        assert!(
            lines[2].contains("unknown") && lines[2].ends_with("pi-1 (active), kept"),
            "{text}"
        );
        assert!(lines[3].contains("pi-3"), "{text}");
    }
}
