//! Tells the operator about lost states that were kept on purpose.
//!
//! Each loss is an empty file `lost,KIND,STATE,CAUSE`, because a full disk has no space for content.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hedgerow_replication::CkptId;
use hedgerow_sys::files::sync_folder;

use crate::kept::Reason;
use crate::kept::undo_list::{DAY_S, UndoList};
use crate::layout::home;
use crate::state::ckpt;

const PROBLEM_FOR: Duration = Duration::from_secs(DAY_S);
const SHOWN_FOR: Duration = Duration::from_secs(7 * DAY_S);
/// The text names this many states, and counts the others.
const NAMED_MAX: usize = 4;

/// Records that a state is lost. After an error, only the agent's log has the loss.
pub(super) fn record(store: &Path, id: CkptId, reason: Reason, is_full: bool) {
    let kind = match reason {
        Reason::BeforeUpdate => "undo",
        Reason::Checkpoint => "checkpoint",
        Reason::BeforeRestore => "restore",
        _ => "older",
    };
    let cause = if is_full { "full" } else { "changed" };

    let path = home(store).join(format!("lost,{kind},{id},{cause}"));
    let _ = fs::write(&path, "").and_then(|()| sync_folder(&path));
}

/// The recent losses in a store, and whether they still count as a problem. It removes older records. Blocks.
pub fn recent_losses(store: &Path) -> Option<(String, bool)> {
    let (mut states, mut causes, mut is_problem) = (BTreeSet::new(), BTreeSet::new(), false);
    for entry in fs::read_dir(home(store)).ok()?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let parts: Vec<&str> = name.split(',').collect();
        let ["lost", kind, id, cause] = parts[..] else { continue };
        let Ok(at) = entry.metadata().and_then(|it| it.modified()) else { continue };
        let age = at.elapsed().unwrap_or_else(|ahead| ahead.duration());
        if age > SHOWN_FOR {
            let _ = fs::remove_file(entry.path());
            continue;
        }
        let is_back =
            || UndoList::read(store).states.iter().any(|it| ckpt(it.id).to_string() == id);
        let state = match kind {
            "checkpoint" => (0, format!("checkpoint {id}")),
            "restore" => (0, format!("snapshot {id} from before a restore")),
            "undo" if is_back() => continue,
            "undo" => (1, format!("snapshot {id} from before an update")),
            _ => (2, format!("older snapshot {id}")),
        };
        states.insert(state);
        causes.insert(match cause {
            "full" => "The disk had no space for the old content: free some space",
            _ => "Another program changed the files, or the disk is damaged. Change files with `hedgerow cp`",
        });
        is_problem |= age < PROBLEM_FOR;
    }
    let more = states.len().saturating_sub(NAMED_MAX);
    let mut names: Vec<String> = states.into_iter().take(NAMED_MAX).map(|it| it.1).collect();
    names.extend((more > 0).then(|| format!("and {more} more")));
    let (names, causes) = (names.join(", "), Vec::from_iter(causes).join(". "));
    (!names.is_empty()).then(|| (format!("this board has lost {names}. {causes}"), is_problem))
}
