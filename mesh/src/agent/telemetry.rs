//! The telemetry of this board and of the others.
//!
//! Metrics are sent only on request. A board that gets a request queries the other boards, and shares their answers among
//! its callers.

#![cfg_attr(
    not(feature = "control"),
    allow(dead_code, reason = "only the API asks for most of it")
)]

mod demand;
mod history;
mod sampler;
mod topics;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use futures::future::join_all;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, NodeView, Reply, ReplyError};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_TELEMETRY;
use hedgerow_sys::tasks::spawn;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::timeout;

pub(super) use self::sampler::start;
use super::error::Gone;
use super::remote::OpenError;
use super::{AskError, Client};
use crate::board::home::HomeLock;
use crate::remote::{Asker, Channel, service_task};
use crate::telemetry::history::History;
use crate::telemetry::report::{self, Report};
use crate::telemetry::{BoardTelemetry, Telemetry};

/// Values are cached for this long. A caller that polls every two seconds always gets new values.
const CACHE_TIME: Duration = Duration::from_millis(1800);
/// An answer waits this long for a board that has died and is not suspected yet.
const BOARD_TIMEOUT: Duration = Duration::from_millis(900);
/// After this time, a busy board answers with its previous sample, so that the answer is in time.
const SAMPLE_WAIT: Duration = Duration::from_millis(550);
/// The timeout for a slow board. A late answer is cached for the next caller.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(6);
/// The values of another board are stale at this age, if newer ones were asked for and have not come.
const OVERDUE: Duration = Duration::from_secs(5);
/// All values are stale at this age.
const AGE_MAX: Duration = Duration::from_secs(30);
/// The largest answer of one board.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Why the telemetry of a board is not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("the board does not answer")]
    NoAnswer,
    #[error("the board runs release 0.3.0, which has no telemetry: update it")]
    TooOld,
    #[error("the answer of the board cannot be read")]
    Unreadable,
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Refused(#[from] ReplyError),
    #[error(transparent)]
    Gone(#[from] Gone),
}

/// What the sampler and all clients of a node share.
#[derive(Debug)]
pub(super) struct Shared {
    own: watch::Sender<CachedReport>,
    /// Wakes the sampler.
    wanted: Notify,
    others: Mutex<BTreeMap<NodeId, watch::Sender<CachedReport>>>,
    history: History,
    demand: Mutex<demand::Demand>,
    /// Allows one reader of the history at a time, so a stalled disk blocks only one thread.
    reading: Arc<Semaphore>,
    lock: Weak<HomeLock>,
}

/// The last values of a board.
#[derive(Clone, Debug, Default)]
struct CachedReport {
    /// With the time at which it was measured.
    report: Option<(Instant, Arc<Report>)>,
    /// Why the last request has brought no report.
    failure: Option<String>,
    asked_at: Option<Instant>,
    is_asking: bool,
}

/// The details of `Verb::GetTelemetry`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// The answer is a [`Report`].
    Present,
    /// The answer is the data points of that time range.
    Past(history::HistoryQuery),
}

impl Client {
    /// The newest values of a board. None: it is not a member.
    ///
    /// For this board, that is the last sample, which is up to ten seconds old: the call measures nothing. Another board is asked at
    /// most once in about two seconds, and awaited for less than one.
    pub async fn telemetry_of(&self, board: NodeId) -> Option<BoardTelemetry> {
        let view = self.boards().await.ok()?.into_iter().find(|it| it.node == board)?;
        let last = Some(self.shared().own.borrow().clone());
        Some(match last.filter(|last| view.me && last.report.is_some()) {
            Some(last) => last.view(&view),
            None => self.cached(&view).await.view(&view),
        })
    }

    /// As [`Client::telemetry_of`], but this board measures, too. So the values of all boards have about the same age.
    pub(super) async fn fresh_telemetry_of(&self, board: NodeId) -> Option<BoardTelemetry> {
        let view = self.boards().await.ok()?.into_iter().find(|it| it.node == board)?;
        Some(self.cached(&view).await.view(&view))
    }

    /// The newest values of the whole mesh. Stale values are not part of the sums for services.
    pub(crate) async fn telemetry(&self) -> Result<Telemetry, AskError> {
        self.telemetry_among(|_| true).await
    }

    /// As [`Client::telemetry`], of some boards.
    pub(super) async fn telemetry_among(
        &self,
        is_wanted: impl Fn(&NodeId) -> bool,
    ) -> Result<Telemetry, AskError> {
        let mut views = self.boards().await?;
        views.retain(|view| is_wanted(&view.node));
        let cached = join_all(views.iter().map(|view| self.cached(view))).await;
        let boards: Vec<_> = cached.iter().zip(&views).map(|(it, view)| it.view(view)).collect();
        let fresh = cached.iter().zip(&boards).filter(|(_, board)| board.stale.is_none());
        let services = report::services(fresh.filter_map(|(it, _)| Some(&*it.report.as_ref()?.1)));
        Ok(Telemetry { boards, services })
    }

    /// The report of this board, as an answer to another board.
    pub(super) async fn report_here(&self) -> Result<Report, QueryError> {
        let (at, report) =
            self.shared().sampled(SAMPLE_WAIT).await.report.ok_or(QueryError::NoAnswer)?;
        let age_ms = at.elapsed().as_millis().try_into().unwrap_or(u32::MAX);
        Ok(Report { age_ms, ..Report::clone(&report) })
    }

    /// The members that have not left. The values of all others are dropped.
    async fn boards(&self) -> Result<Vec<NodeView>, AskError> {
        let Reply::Nodes(mut all) = self.answer(Command::Nodes).await? else {
            return Err(AskError::bug());
        };
        all.retain(|it| it.board_state() != BoardState::Left);
        let mut others = self.shared().others.lock().unwrap_or_else(PoisonError::into_inner);
        others.retain(|board, _| all.iter().any(|it| it.node == *board));
        Ok(all)
    }

    async fn cached(&self, view: &NodeView) -> CachedReport {
        if view.me {
            return self.shared().sampled(BOARD_TIMEOUT).await;
        }
        let (board, others) = (view.node, &self.shared().others);
        let cached =
            others.lock().unwrap_or_else(PoisonError::into_inner).entry(board).or_default().clone();
        if view.board_state() != BoardState::Up {
            return cached.borrow().clone();
        }
        if cached.send_if_modified(CachedReport::begin_asking) {
            let (client, cached) = (self.clone(), cached.clone());
            // The task continues if this caller gives up.
            spawn(async move {
                let report = client.report_of(board).await;
                cached.send_modify(|cached| cached.take(report));
            });
        }
        answered(&cached, BOARD_TIMEOUT).await
    }

    async fn report_of(&self, board: NodeId) -> Result<Report, QueryError> {
        let mut report: Report = self.ask_board(board, &Request::Present, ANSWER_TIMEOUT).await?;
        report.bound();
        let checked = self.query(move |_, node| {
            let rows = node.directory().newest().map_or(&[][..], |newest| &newest.table.rows);
            report.check_instances(board, rows);
            report
        });
        Ok(checked.await?)
    }

    /// `accept_timeout` is the time in which the board must accept the request.
    async fn ask_board<T: DeserializeOwned>(
        &self,
        board: NodeId,
        request: &Request,
        accept_timeout: Duration,
    ) -> Result<T, QueryError> {
        let wire = self.query(move |_, node| Some(node.members().get(&board)?.record.board.wire.1));
        if wire.await.ok().flatten().is_some_and(|wire| wire < WIRE_TELEMETRY) {
            return Err(QueryError::TooOld);
        }
        let begin = async {
            // A task needs the name of a service. This verb does not read it.
            let task = service_task("board", Verb::GetTelemetry, request)?;
            let channel = Channel::new(self.open_stream(board).await?);
            channel.begin(board, Asker::Member, task).await?;
            Ok::<_, QueryError>(channel)
        };
        let answer = async {
            let channel =
                timeout(accept_timeout, begin).await.map_err(|_| QueryError::NoAnswer)??;
            channel.output_up_to(ANSWER_BYTES_MAX).await.map_err(QueryError::Refused)
        };
        let json = timeout(ANSWER_TIMEOUT, answer).await.map_err(|_| QueryError::NoAnswer)??;
        serde_json::from_slice(&json).map_err(|_| QueryError::Unreadable)
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.services.telemetry
    }
}

impl Shared {
    pub(super) fn new(home: &Path, lock: &Arc<HomeLock>) -> Arc<Self> {
        Arc::new(Self {
            own: watch::Sender::default(),
            wanted: Notify::new(),
            others: Mutex::default(),
            history: History::new(home),
            demand: Mutex::default(),
            reading: Arc::new(Semaphore::new(1)),
            lock: Arc::downgrade(lock),
        })
    }

    /// The values of this board, after a new sample if the last one is not fresh.
    async fn sampled(&self, wait: Duration) -> CachedReport {
        if self.own.send_if_modified(CachedReport::begin_asking) {
            self.wanted.notify_one();
        }
        answered(&self.own, wait).await
    }
}

impl CachedReport {
    /// Returns whether the caller must start a new request.
    fn begin_asking(&mut self) -> bool {
        let is_due = !self.is_asking && self.asked_at.is_none_or(|at| at.elapsed() >= CACHE_TIME);
        if is_due {
            (self.is_asking, self.asked_at) = (true, Some(Instant::now()));
        }
        is_due
    }

    fn take(&mut self, answer: Result<Report, QueryError>) {
        (self.is_asking, self.failure) = (false, answer.as_ref().err().map(ToString::to_string));
        if let Ok(report) = answer {
            let (now, age) = (Instant::now(), Duration::from_millis(report.age_ms.into()));
            self.report = Some((now.checked_sub(age).unwrap_or(now), Arc::new(report)));
        }
    }

    fn view(&self, board: &NodeView) -> BoardTelemetry {
        let age = self.report.as_ref().map(|(at, _)| at.elapsed());
        let age_max = if self.is_asking && !board.me { OVERDUE } else { AGE_MAX };
        let stale = match board.board_state() {
            BoardState::Down => Some("the board is down".to_owned()),
            BoardState::Asleep => Some("the board sleeps".to_owned()),
            BoardState::Suspect => Some(QueryError::NoAnswer.to_string()),
            _ if self.failure.is_some() => self.failure.clone(),
            _ if age.is_some_and(|age| age < age_max) => None,
            _ if board.me => Some("the board has not finished its measurement".to_owned()),
            _ => Some(QueryError::NoAnswer.to_string()),
        };
        let report = self.report.as_ref().map(|(_, it)| Report::clone(it)).unwrap_or_default();
        BoardTelemetry {
            node: board.node,
            name: board.name.clone(),
            age_ms: age.and_then(|age| age.as_millis().try_into().ok()),
            stale,
            readings: report.board,
            instances: report.instances,
            traffic: report.traffic,
        }
    }
}

/// Waits for the request in progress, until `wait` after its start. So a silent board does not delay every caller.
async fn answered(cached: &watch::Sender<CachedReport>, wait: Duration) -> CachedReport {
    let waited = cached.borrow().asked_at.map_or(wait, |at| at.elapsed());
    let mut changes = cached.subscribe();
    let answer = async { drop(changes.wait_for(|it| !it.is_asking).await) };
    let _ = timeout(wait.saturating_sub(waited), answer).await;
    cached.borrow().clone()
}
