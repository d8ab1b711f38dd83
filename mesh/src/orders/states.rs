//! Chooses the boards that are asked for states, and for the blobs of images and imports. [`upload`] sends them such data.

pub(super) mod upload;

use hedgerow_core::interface::io::{InstanceView, NodeView, ReplyError};
use hedgerow_core::state::table::CheckpointId;

pub use self::upload::{InitialState, OpenPart, Restored};
use super::board::is_reachable;
use super::{Error, Result, Session};
pub use crate::remote::blobs::Part;
use crate::remote::pipe::{NO_PART, NO_STATE};
pub use crate::remote::states::StateReader;

/// Which state of an instance is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StateAt {
    /// What the service has written until now.
    Present,
    /// The state of this name.
    Named(CheckpointId),
}

/// The boards that are up.
pub(super) struct Boards {
    /// The boards that are active or standby for the instances. The active of the first instance comes first.
    pub(super) own: Vec<NodeView>,
    /// The others, with the board behind the API first.
    pub(super) others: Vec<NodeView>,
}

/// The first failure that says more than "not here".
#[derive(Default)]
pub(super) struct Failures(Option<ReplyError>);

pub(super) async fn boards_for(session: &Session, views: &[InstanceView]) -> Result<Boards> {
    let mut up = session.board.status().await?.nodes;
    session.remove_witnesses(&mut up).await;
    up.retain(is_reachable);
    let rank = |board: &NodeView| {
        let is_standby = |it: &InstanceView| {
            it.standby.as_ref() == Some(&board.name)
                && it.boards.get(1).is_none_or(|id| *id == board.node)
        };
        views
            .iter()
            .flat_map(|it| [is_active_of(it, board), is_standby(it)])
            .position(|has_role| has_role)
    };
    up.sort_by_key(|it| (rank(it), !it.me));
    let (own, others) = up.into_iter().partition(|it| rank(it).is_some());
    Ok(Boards { own, others })
}

impl StateAt {
    pub(super) fn id(self) -> Option<CheckpointId> {
        if let Self::Named(id) = self { Some(id) } else { None }
    }
}

impl Failures {
    pub(super) fn add(&mut self, board: &NodeView, error: ReplyError) {
        if ![NO_STATE, NO_PART].contains(&&*error.code) {
            self.0.get_or_insert_with(|| of_board(board, error));
        }
    }

    pub(super) fn or(self, code: &str, missing: String) -> Error {
        self.0.map_or_else(|| Error::refused(code, missing), Error::Refused)
    }
}

/// Names need not be unique. They count only for a view without ids.
pub(super) fn is_active_of(instance: &InstanceView, board: &NodeView) -> bool {
    instance.boards.first().map_or(instance.active == board.name, |id| *id == board.node)
}

pub(super) fn of_board(board: &NodeView, ReplyError { code, message }: ReplyError) -> ReplyError {
    ReplyError { code, message: format!("{}: {message}", board.name) }
}
