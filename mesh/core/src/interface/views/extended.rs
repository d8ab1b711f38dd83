//! Views with the fields that were added after their release.
//!
//! A new field in a released struct breaks programs that build or destructure it. So the field goes into a
//! `non_exhaustive` wrapper. In JSON, both are one flat object. See docs/design/architecture.md, "Extending a type".

use core::ops::Deref;

use serde::{Deserialize, Serialize};

use super::NodeView;
use crate::base::id::NodeId;
use crate::state::members::Members;
use crate::trust::memory_limits::MemoryLimitFault;

/// One member as seen from one node, with the fields that `NodeView` lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ExtendedNodeView {
    /// The fields of the released view.
    #[serde(flatten)]
    pub base: NodeView,
    /// The Git commit from which its program was built. None: the member does not report one.
    #[serde(default)]
    pub commit: Option<String>,
    /// Whether the member has announced a reboot, and is not overdue. `state` says whether it still answers.
    #[serde(default)]
    pub rebooting: bool,
    /// Why it cannot enforce memory limits.
    #[serde(default)]
    pub memory_limit_fault: MemoryLimitFault,
    /// Whether the member is a witness: it may vote, and runs nothing.
    #[serde(default)]
    pub witness: bool,
    /// The kind of its processor, such as `aarch64`. Empty: unknown.
    #[serde(default)]
    pub arch: String,
}

impl ExtendedNodeView {
    /// Completes a view from the record of its member.
    #[doc(hidden)]
    pub fn new(base: NodeView, members: &Members) -> Self {
        let member = members.get(&base.node);
        let fault = member.map(|member| MemoryLimitFault::of(&member.record));
        let commit = member.and_then(|member| member.record.commit());
        Self {
            commit: commit.map(str::to_owned),
            rebooting: false,
            memory_limit_fault: fault.unwrap_or_default(),
            witness: members.is_witness(&base.node),
            arch: member.map(|it| it.record.board.arch.to_string()).unwrap_or_default(),
            base,
        }
    }
}

impl From<NodeView> for ExtendedNodeView {
    fn from(base: NodeView) -> Self {
        Self {
            base,
            commit: None,
            rebooting: false,
            memory_limit_fault: MemoryLimitFault::None,
            witness: false,
            arch: String::new(),
        }
    }
}

impl Deref for ExtendedNodeView {
    type Target = NodeView;

    fn deref(&self) -> &NodeView {
        &self.base
    }
}

/// The board with the third copy of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FollowerView {
    /// Its name.
    pub board: String,
    /// Its id.
    pub node: NodeId,
    /// Whether it is up.
    pub up: bool,
    /// The age of the oldest write that it may lack, milliseconds. Only the active board reports this, and only when it
    /// knows that the follower has a complete copy.
    #[serde(default)]
    pub lag_ms: Option<u64>,
}
