//! Finds a past second in the histories of the boards, and lets one of them make a state of it.

use std::time::Duration;

use futures::future::join_all;
use hedgerow_copies::storage::seconds::Point;
use hedgerow_core::interface::io::NodeView;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_sys::clock::unix_now;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::states::BOARDS_MAX;
use crate::orders::states::{Boards, boards_for, of_board};
use crate::orders::{Error, Orders, Progress, Result};
use crate::remote::history::Request;
use crate::remote::pipe::{self, Pipe};

/// A board reads up to an hour of its log. One whose disk hangs must not prevent a restore.
const FIND_TIMEOUT: Duration = Duration::from_secs(120);

/// The place in the history of one board that comes closest to a second.
#[doc(hidden)]
#[derive(Debug)]
pub struct FoundSecond {
    pub point: Point,
    /// Whether the board is the active or the standby.
    pub has_role: bool,
    /// Whether that board has all changes after the newest state.
    pub is_current: bool,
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
        self.find_point(instance, Request::Find { at, now: unix_now() }).await
    }

    /// As [`Self::find_second`], for the end of all that was written before this epoch.
    #[doc(hidden)]
    pub async fn find_end(&self, instance: &str, before_epoch: u64) -> Result<Option<FoundSecond>> {
        self.find_point(instance, Request::FindEnd { before_epoch }).await
    }

    async fn find_point(&self, instance: &str, request: Request) -> Result<Option<FoundSecond>> {
        let Some(view) = self.instances_of(instance).await?.into_iter().next() else {
            return Ok(None);
        };
        let Boards { own, others } = boards_for(&self.session, std::slice::from_ref(&view)).await?;
        let (boards, instance) = (own.iter().chain(&others).take(BOARDS_MAX), &view.instance);
        let ask = |board| {
            timeout(FIND_TIMEOUT, self.use_history::<Option<Point>>(board, instance, request))
        };
        let answers = join_all(boards.clone().map(ask)).await;

        let mut all = Vec::new();
        for (board, answer) in boards.zip(answers) {
            let (has_role, is_silent) = (own.contains(board), answer.is_err());
            match answer.unwrap_or_else(|_| Ok(Err(pipe::failed("it does not answer"))))? {
                Ok(Some(point)) => {
                    let follows = view.ready && view.boards.get(1) == Some(&board.node);
                    let (board, instance) = (board.clone(), instance.clone());
                    let is_current = point.is_live_end || follows;
                    all.push(FoundSecond { point, has_role, is_current, board, instance });
                }
                // A board without a role may have an older release, and then has no history.
                Err(error) if has_role || is_silent => {
                    let why = of_board(board, error).message;
                    self.session.warn(&format!("the history of one board is left out: {why}"));
                }
                Ok(None) | Err(_) => {}
            }
        }

        // An isolated board may have written on after the next epoch had begun.
        let rank = |it: &FoundSecond| {
            (it.point.end.state.epoch, it.point.is_exact, it.point.end, it.has_role)
        };
        Ok(all.into_iter().max_by_key(rank))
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
