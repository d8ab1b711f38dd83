//! Findings about boards, for which the released reasons and events have no variant.

use crate::base::id::NodeId;

/// A lasting condition of a board. It appears in `status`, `why` and alerts. Its beginning and its end are events.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BoardFinding {
    /// The board.
    pub node: NodeId,
    /// The kind, for programs, kebab-case. A board has at most one finding of each kind.
    pub code: &'static str,
    /// Whether an operator is needed.
    pub is_problem: bool,
    /// What is wrong, for people. It follows the name of the board and a colon.
    pub text: String,
    /// What to do, for people. It may be empty.
    pub next: String,
}

impl BoardFinding {
    /// The code of the notice about a board that has announced a reboot.
    pub const REBOOTING: &str = "rebooting";
    /// The code of the notice that a member is a witness.
    pub const WITNESS: &str = "witness";

    pub(crate) fn problem(code: &'static str, node: NodeId, text: String, next: String) -> Self {
        Self { node, code, is_problem: true, text, next }
    }

    /// A finding that needs no operator.
    pub fn notice(code: &'static str, node: NodeId, text: String) -> Self {
        Self { node, code, is_problem: false, text, next: String::new() }
    }
}
