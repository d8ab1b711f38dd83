//! The message about power. The commands themselves are in the placement table.

use serde::{Deserialize, Serialize};

use crate::base::bounded::Text;
use crate::interface::power::SwitchId;
use crate::state::power::FAULT_BYTES_MAX;

/// A board tells the master that its hook has failed. Repeated until the table shows that.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HookFailed {
    pub(crate) task: SwitchId,
    pub(crate) why: Text<FAULT_BYTES_MAX>,
}

impl HookFailed {
    /// A failure of the hook for that revision of the decision about a board.
    pub fn new(node: crate::base::id::NodeId, revision: u32, why: &str) -> Self {
        Self { task: SwitchId { node, revision }, why: Text::capped(why) }
    }
}
