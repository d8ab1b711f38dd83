//! What a node answers to a command.

use serde::Serialize;

use super::reason::{CommandError, Reason};
use super::views::{
    InstanceView, MoveView, NodeView, ResolvedView, StatesView, StatusView, WhyView,
};

/// The answer to a [`Command`](super::io::Command).
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, sent, dropped")]
pub enum Reply<W = String> {
    /// To `Status`.
    Status(StatusView<W>),
    /// To `Nodes`.
    Nodes(Vec<NodeView<W>>),
    /// To `Why`.
    Why(WhyView<W>),
    /// To `Revocations`: `ticket ID` or `node ID`.
    Revocations(Vec<String>),
    /// To `Instances` and `Withdraw`.
    Instances(Vec<InstanceView<W>>),
    /// To `Resolve`.
    Resolved(ResolvedView),
    /// To `States`.
    States(StatesView),
    /// Done.
    Done,
    /// Not done.
    Error(ReplyError<W>),
    /// To `PlanMoves`.
    Moves(Vec<MoveView>),
}

impl<W> Reply<W> {
    /// Converts each human-readable message in the reply with `convert`.
    pub fn map<V>(self, convert: &impl Fn(W) -> V) -> Reply<V> {
        match self {
            Self::Status(view) => Reply::Status(view.map(convert)),
            Self::Nodes(views) => {
                Reply::Nodes(views.into_iter().map(|view| view.map(convert)).collect())
            }
            Self::Why(WhyView { object, findings }) => Reply::Why(WhyView {
                object,
                findings: findings.into_iter().map(convert).collect(),
            }),
            Self::Revocations(list) => Reply::Revocations(list),
            Self::Instances(views) => {
                Reply::Instances(views.into_iter().map(|view| view.map(convert)).collect())
            }
            Self::Resolved(view) => Reply::Resolved(view),
            Self::States(view) => Reply::States(view),
            Self::Done => Reply::Done,
            Self::Moves(moves) => Reply::Moves(moves),
            Self::Error(ReplyError { code, message }) => {
                Reply::Error(ReplyError { code, message: convert(message) })
            }
        }
    }
}

impl From<CommandError> for Reply<Reason> {
    fn from(error: CommandError) -> Self {
        Self::Error(ReplyError { code: error.code().to_owned(), message: error.into() })
    }
}

/// Why a command was not carried out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct ReplyError<W = String> {
    /// For programs, kebab-case.
    pub code: String,
    /// For people: what happened, to what, what to do next.
    pub message: W,
}
