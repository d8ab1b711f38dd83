//! What the log and the status say about a mistake in `hedgerow.toml`.

use hedgerow::control::schema::MeshProblem;

use crate::base::exit::{Exit, Outcome};
use crate::base::settings::FILE;
use crate::base::settings::alerts::AlertSettings;

#[derive(PartialEq)]
pub(super) struct SettingsError {
    /// Only for the log, because the message of the parser may quote a secret.
    pub(super) details: String,
    summary: String,
}

impl SettingsError {
    pub(super) fn of(read: &Outcome<AlertSettings>) -> Option<Self> {
        Some(match read {
            Ok(AlertSettings { skipped, .. }) => {
                let line = skipped.first()?.line;
                let all: Vec<_> = skipped.iter().map(|it| format!("{FILE}:{it}")).collect();
                Self {
                    details: format!("wrong alerts and thresholds are ignored: {}", all.join("; ")),
                    summary: format!(
                        "line {line} of its {FILE} has a mistake, so that alert or threshold is ignored"
                    ),
                }
            }
            Err(failure) => Self {
                details: format!("the former alerts and thresholds stay: {}", failure.message),
                summary: format!(
                    "its {FILE} {}, so the board would not start again",
                    if failure.exit == Exit::Folder { "cannot be read" } else { "has a mistake" }
                ),
            },
        })
    }

    pub(super) fn problem(&self, board: &str) -> MeshProblem {
        let mut problem = MeshProblem::new("settings", board, &self.summary);
        "`hedgerow doctor` on that board names it".clone_into(&mut problem.next);
        problem
    }
}
