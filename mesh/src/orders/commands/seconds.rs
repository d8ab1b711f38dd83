//! Finds a past second in the histories of the boards, and lets one of them make a state of it.

use futures::future::join_all;
use hedgerow_copies::storage::history::Point;
use hedgerow_core::interface::io::NodeView;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_sys::clock::unix_now;
use serde::de::DeserializeOwned;

use super::states::BOARDS_MAX;
use crate::orders::states::{Boards, boards_for, of_board};
use crate::orders::{Error, Orders, Progress, Result};
use crate::remote::history::Request;
use crate::remote::pipe::{self, Pipe};

/// The place in the history of one board that comes closest to a second.
#[doc(hidden)]
#[derive(Debug)]
pub struct FoundSecond {
    pub point: Point,
    /// Whether the board is the active or the standby.
    pub has_role: bool,
    board: NodeView,
    instance: String,
}

impl Orders {
    /// Asks all boards for the unix second `at` of an instance. None: all their histories begin later.
    ///
    /// # Errors
    /// This computer has no operator's key.
    #[doc(hidden)]
    pub async fn find_second(&self, instance: &str, at: u64) -> Result<Option<FoundSecond>> {
        let Some(view) = self.instances_of(instance).await?.into_iter().next() else {
            return Ok(None);
        };
        let Boards { own, others } = boards_for(&self.session, std::slice::from_ref(&view)).await?;
        let (boards, instance) = (own.iter().chain(&others).take(BOARDS_MAX), &view.instance);
        let request = Request::Find { at, now: unix_now() };
        let answers = join_all(boards.clone().map(|it| self.use_history(it, instance, request)));

        let mut all = Vec::new();
        for (board, answer) in boards.zip(answers.await) {
            let (has_role, board, instance) =
                (own.contains(board), board.clone(), instance.clone());
            match answer? {
                Ok(Some(point)) => all.push(FoundSecond { point, has_role, board, instance }),
                Err(error) if has_role => {
                    let why = of_board(&board, error).message;
                    self.session.warn(&format!("the history of one board is left out: {why}"));
                }
                Ok(None) | Err(_) => {}
            }
        }
        Ok(all.into_iter().max_by_key(|it| (it.point.is_exact, it.point.end, it.has_role)))
    }

    /// Makes a state of that place. Its board keeps it for at least an hour, or until it has made four more.
    ///
    /// # Errors
    /// The board lacks the space, or has just removed that part of its history.
    #[doc(hidden)]
    pub async fn keep_second(&self, found: &FoundSecond) -> Result<CheckpointId> {
        let FoundSecond { point, board, instance, .. } = found;
        let _step =
            self.session.step(Progress::Began(&format!("replaying the history of {instance}")));
        let kept = self.use_history(board, instance, Request::Keep(*point)).await?;
        kept.map_err(|error| Error::Refused(of_board(board, error)))
    }

    async fn use_history<T: DeserializeOwned>(
        &self,
        board: &NodeView,
        instance: &str,
        request: Request,
    ) -> Result<pipe::Result<T>> {
        Ok(match self.session.task_for(board.node, instance, Verb::UseHistory, &request).await? {
            Ok(channel) => Pipe::of_asker(&channel).without_work_limit().expect_json().await,
            Err(error) => Err(error),
        })
    }
}
