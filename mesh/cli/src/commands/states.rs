//! `states` and `export`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use hedgerow::control::schema::{PeriodView, UndoStateView};
use hedgerow::orders::Progress;
use hedgerow_core::interface::io::{StateView, StatesView};
use indicatif::HumanBytes;
use serde::Serialize;

use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::instances;
use crate::base::names::ShortName;
use crate::base::text::{self, Table, wrap};
use crate::operations::states::export::{self, Archived};
use crate::operations::states::output::is_stdout;
use crate::operations::states::{At, ask, at};

/// Each upload ends a period of the history. JSON has all of them.
const PERIODS_SHOWN: usize = 6;
const GIVEN_STATES: &str = "A snapshot 0.NUMBER comes from an import, a backup, a restore or an update. It is \
                            listed last, whatever its time.";

/// Lists the states of a service that can be restored, with their times and boards.
///
/// # Errors
/// No agent answers, or there is no such service.
pub(crate) async fn states(context: &Context, name: &ShortName) -> Outcome {
    let listed = ask(context, name).await?;
    context.show(&listed, |listed| {
        // A rollback stores its state again, but the data is as old as the second table says.
        let mut others = listed.base.clone();
        others.states.retain(|it| listed.before_updates.iter().all(|kept| kept.state != it.state));
        let mut tables = match &listed.before_updates[..] {
            [] => to_text(&others),
            kept if others.states.is_empty() && others.silent.is_empty() => before_updates(kept),
            kept => format!("{}\n{}", to_text(&others), before_updates(kept)),
        };
        for (heading, states) in [
            ("BEFORE A FAILOVER", &listed.before_takeovers),
            ("BEFORE A RESTORE", &listed.before_restores),
        ] {
            if !states.is_empty() {
                tables = format!("{tables}\n{}", left_behind(heading, states));
            }
        }
        if !listed.history.is_empty() {
            tables = format!("{tables}\n{}", history(&listed.history));
        }
        match listed.stored_bytes.filter(|bytes| *bytes > 0).map(HumanBytes) {
            Some(space) => format!(
                "{}\n\nOn active or standby, snapshots and history take up to {space} besides the present files.\n",
                tables.trim_end()
            ),
            None => tables,
        }
    })
}

fn history(periods: &[PeriodView]) -> String {
    let mut table = Table::new(&["EACH SECOND FROM", "TO", "BOARD"]);
    for it in periods.iter().take(PERIODS_SHOWN) {
        table.row(vec![
            at::local(it.from),
            it.to.map_or("now".to_owned(), at::local),
            it.board.clone(),
        ]);
    }
    match periods.iter().skip(PERIODS_SHOWN).map(|it| it.from).min() {
        Some(oldest) => {
            let more = periods.len() - PERIODS_SHOWN;
            format!("{}Older periods: {more}, back to {}.\n", table.render(), at::local(oldest))
        }
        None => table.render(),
    }
}

fn before_updates(states: &[UndoStateView]) -> String {
    let mut table = Table::new(&["BEFORE AN UPDATE", "TIME", "DATA OF", "BOARDS"]);
    for it in states {
        let of = it.revision.map_or("unknown".to_owned(), |number| format!("revision {number}"));
        table.row(vec![it.state.clone(), at::local(it.at), of, it.boards.join("; ")]);
    }
    table.render()
}

fn left_behind(heading: &str, states: &[UndoStateView]) -> String {
    let mut table = Table::new(&[heading, "KEPT SINCE", "BOARD"]);
    for it in states {
        table.row(vec![it.state.clone(), at::local(it.at), it.boards.join("; ")]);
    }
    table.render()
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
    let mut table = Table::new(&["SNAPSHOT", "TIME", "BOARDS"]);
    for (state, boards) in rows.values() {
        let time = state.at.map_or_else(|| "unknown".to_owned(), at::local);
        table.row(vec![state.state.clone(), time, boards.join("; ")]);
    }
    let mut text = match rows.is_empty() {
        true => {
            format!("No board has a snapshot of {} yet. `checkpoint` makes one.\n", listed.service)
        }
        false => table.render(),
    };
    if listed.states.iter().any(|it| matches!(it.state.parse(), Ok(At::State(id)) if id.is_given()))
    {
        text += &wrap(GIVEN_STATES, 2);
        text.push('\n');
    }
    if !listed.silent.is_empty() {
        let silent = listed.silent.join(", ");
        text += &wrap(&format!("No answer from {silent}: there may be more snapshots."), 2);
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
    /// Why the state may lack the newest writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    doubt: Option<String>,
}

/// Writes a state of a service to the archive `file`, or to standard output for `-`. Without `wanted`, it is the present
/// state.
///
/// # Errors
/// No board gives such a state, the archive cannot be written, or it has an older state because of a fault.
pub(crate) async fn export(
    context: &Context,
    name: &ShortName,
    wanted: Option<At>,
    file: PathBuf,
) -> Outcome {
    let name = &instances::shown(context, name).await;
    let Archived { state, at, doubt, is_incomplete } =
        export::export(context, name, wanted, &file).await?;
    let which = at::described(state.epoch, state.seq, at);
    let done = Exported {
        done: "exported",
        object: name.to_string(),
        state: state.to_string(),
        at,
        file,
        doubt,
    };
    if !is_stdout(&done.file) {
        context.show(&done, |done| {
            text::wrap(&format!("{} has the data of {name} from {which}.", done.file.display()), 2)
        })?;
    }
    let Some(why) = done.doubt else { return Ok(()) };
    let message = format!(
        "the archive has the data of {name} from {which}, which may lack the newest writes: {why}"
    );
    if is_incomplete {
        return Err(Failure::new(Exit::Incomplete, "incomplete", message));
    }
    progress::printer(context.clone())(Progress::Warning(&message));
    Ok(())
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
        let mut listed = StatesView {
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

        listed.states.push(state("0.8815263748190237461", "pi-1", "active", None, false));
        let text = to_text(&listed);
        assert!(
            text.contains("\nA snapshot 0.NUMBER comes") && text.contains("\nNo answer"),
            "{text}"
        );
    }
}
