//! The remote tasks about undo states.
//!
//! | verb | details | the target |
//! |---|---|---|
//! | `ListUndo` | [`Question`] | sends a [`Listing`] |
//! | `CheckUndo` | the id of a state | reads all of that state, and fails if it is damaged |
//! | `GetUpload` | [`Which`](crate::remote::states::Which) | offers the state |

use std::time::Duration;

use hedgerow_copies::kept::undo_list::{UNDO_STATES_MAX, UndoState};
use hedgerow_copies::storage::seconds::Period;
use hedgerow_core::state::table::CheckpointId;
use serde::{Deserialize, Serialize};

use crate::remote::Channel;

/// How long a board may take for its listing.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(4);
const LISTING_BYTES_MAX: usize = 64 << 10;

/// The details of `ListUndo`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Question {
    /// Whether the board shall read its revisions for [`Listing::advice`].
    pub(crate) wants_advice: bool,
    /// Whether the board shall drop the states that it has lost, and measure [`Listing::stored_bytes`] and
    /// [`Listing::periods`].
    pub(crate) wants_space: bool,
}

/// What one board has of one instance.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Listing {
    /// Oldest first.
    pub(crate) states: Vec<UndoState>,
    /// The last data of earlier runs on that board, oldest first.
    pub(crate) before_takeovers: Vec<UndoState>,
    /// Those of them that take the place of files that a restore had no space to set aside.
    pub(crate) before_restores: Vec<CheckpointId>,
    /// Why the last update on that board has no state. The text is for users.
    pub(crate) fault: Option<String>,
    /// None: there was no recent update.
    pub(crate) advice: Option<Advice>,
    /// Whether the board cannot read its list of states. Then `fault` says why.
    pub(crate) is_unreadable: bool,
    /// Whether the disk of the instance is missing, so that the board knows none of its states.
    pub(crate) lacks_disk: bool,
    /// The space of all states, without the folder that has the present files. None: unknown.
    pub(crate) stored_bytes: Option<u64>,
    /// The times of which each second can be restored from this board, oldest first.
    pub(crate) periods: Vec<Period>,
    /// Whether the present file of the service turns its history off.
    pub(crate) is_history_off: bool,
}

/// The rollback that undoes the last update.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Advice {
    pub(crate) revision: u32,
    pub(crate) with_data: bool,
}

impl Listing {
    /// Reads the answer to `ListUndo`. None: the board is gone, or runs an older release.
    pub(crate) async fn read(channel: &Channel) -> Option<Self> {
        let json = channel.output_up_to(LISTING_BYTES_MAX).await.ok()?;
        let mut listing: Self = serde_json::from_slice(&json).ok()?;
        for states in [&mut listing.states, &mut listing.before_takeovers] {
            states.retain(|it| it.id.is_given());
            // A state from before a restore stays until `prune`, however many follow.
            let oldest = ..states.len().saturating_sub(UNDO_STATES_MAX);
            states
                .extract_if(oldest, |it| !listing.before_restores.contains(&it.id))
                .for_each(drop);
        }
        Some(listing)
    }
}

impl Advice {
    /// The advice for the operator of a service that fails. `undo.js` of the dashboard turns this sentence into a button.
    pub(crate) fn text(self, program: &str, service: &str) -> String {
        let command = format!("{program} rollback {service} {}", self.revision);
        match self.with_data {
            true => format!(
                "if its last update is the cause, `{command}` undoes it; after a data migration, \
                 `{command} --with-data` undoes both and sets the newer data aside"
            ),
            false => format!("if its last update is the cause, `{command}` undoes it"),
        }
    }
}
