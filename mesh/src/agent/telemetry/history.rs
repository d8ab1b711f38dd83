//! Collects a history from the boards that have a part of it, and saves the history of this board.

use std::thread;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use hedgerow_core::interface::io::{NodeView, ReplyError};
use hedgerow_core::interface::views::BoardState;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::threads::SpawnThread as _;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{ANSWER_TIMEOUT, BOARD_TIMEOUT, QueryError, Request};
use crate::agent::{AskError, Client};
use crate::telemetry::TelemetryHistory;
use crate::telemetry::history::{Points, Subject, Window};

/// A stop waits this long for the disk.
const SAVE_WAIT: Duration = Duration::from_secs(1);
/// Clocks that differ by less count as the same, seconds.
const SKEW_MAX: u64 = 30;

/// A request for the history of a subject.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::agent) struct HistoryQuery {
    pub(super) subject: Subject,
    pub(super) seconds: u64,
    /// The clock of the board that asks, unix seconds.
    pub(super) now: u64,
    /// The window ends this many seconds before now.
    #[serde(default)]
    pub(super) back: u64,
}

impl HistoryQuery {
    fn window(&self, now: u64) -> Window {
        Window::before(now.saturating_sub(self.back), self.seconds)
    }
}

impl Client {
    /// The last `seconds` of the board with this name or id.
    pub(crate) async fn history_of_board(
        &self,
        board: &str,
        seconds: u64,
    ) -> Result<TelemetryHistory, AskError> {
        let mut boards = self.boards().await?;
        boards.retain(|it| it.name == board || it.node.to_string() == board);
        let (code, message) = match boards.len() {
            1 => return Ok(self.history_at(&boards, Subject::Board, seconds).await),
            0 => ("not-found", "no board has this name or id"),
            _ => ("ambiguous", "several boards have this name: give the id"),
        };
        Err(AskError::Refused(ReplyError { code: code.to_owned(), message: message.to_owned() }))
    }

    /// The last `seconds` of a service or its containers. All boards are queried: each may have run the service, or
    /// forwarded its clients.
    pub(crate) async fn history_of(
        &self,
        subject: Subject,
        seconds: u64,
    ) -> Result<TelemetryHistory, AskError> {
        Ok(self.history_at(&self.boards().await?, subject, seconds).await)
    }

    async fn history_at(
        &self,
        boards: &[NodeView],
        subject: Subject,
        seconds: u64,
    ) -> TelemetryHistory {
        self.collect_history(boards, HistoryQuery { subject, seconds, now: unix_now(), back: 0 })
            .await
    }

    pub(super) async fn collect_history(
        &self,
        boards: &[NodeView],
        query: HistoryQuery,
    ) -> TelemetryHistory {
        let (window, mut points, mut silent) =
            (query.window(query.now), Points::default(), Vec::new());
        let requests = boards
            .iter()
            .map(|board| self.query_history(board, query.clone()).map(move |it| (board, it)));
        let mut answers: FuturesUnordered<_> = requests.collect();
        while let Some((board, answer)) = answers.next().await {
            match answer {
                Ok(part) => points.add(window, part),
                Err(_) => silent.push(board.name.clone()),
            }
        }
        silent.sort();
        TelemetryHistory {
            start: window.start,
            step: window.step,
            series: points.series(window),
            silent,
        }
    }

    async fn query_history(
        &self,
        board: &NodeView,
        query: HistoryQuery,
    ) -> Result<Points, QueryError> {
        if board.me {
            self.local_history(query).await
        } else if board.board_state() == BoardState::Up {
            self.ask_board(board.node, &Request::Past(query), BOARD_TIMEOUT).await
        } else {
            Err(QueryError::NoAnswer)
        }
    }

    /// This board's part of a history. If the clocks of the two boards differ, the window is relative to this board's
    /// clock.
    pub(in crate::agent) async fn local_history(
        &self,
        query: HistoryQuery,
    ) -> Result<Points, QueryError> {
        let (shared, now) = (self.shared().clone(), unix_now());
        let now = if query.now.abs_diff(now) <= SKEW_MAX { query.now } else { now };
        let read = async {
            let permit = shared.reading.clone().acquire_owned().await.ok()?;
            on_thread(move || {
                let _permit = permit;
                shared.history.read(&query.subject, query.window(now))
            })
            .await
        };
        timeout(ANSWER_TIMEOUT, read).await.ok().flatten().ok_or(QueryError::NoAnswer)
    }

    /// Writes the history to the disk. On a slow disk, the write continues in the background.
    pub(in crate::agent) async fn save_telemetry(&self) {
        let shared = self.shared().clone();
        let saved = on_thread(move || {
            // Without the lock, the folder may belong to the next agent.
            let Some(_lock) = shared.lock.upgrade() else { return };
            if let Err(error) = shared.history.save() {
                tracing::debug!(%error, "the newest telemetry is not on the disk");
            }
        });
        let _ = timeout(SAVE_WAIT, saved).await;
    }
}

/// Not `spawn_blocking`: the runtime waits for such tasks when it stops, and a disk may stall.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = oneshot::channel();
    let thread = thread::Builder::new().name("hedgerow-history".to_owned());
    thread.spawn_boxed(move || drop(done.send(work()))).ok()?;
    result.await.ok()
}
