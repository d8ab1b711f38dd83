//! Follows instances from board to board.
//!
//! The stream of a dead board never ends, so the status of the mesh is polled, too. When an instance has moved, the log
//! of its former board is read to the end: at once, or when that board is back.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hedgerow::control::schema::{BoardState, InstanceView, ServiceState, Status};
use hedgerow::net::remote::logs::{HEARTBEAT_INTERVAL, Query};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Chosen;
use super::print::{Origin, Printer};
use super::reader::{LogReader, is_permanent};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::target;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The read timeout while a board sends its stored lines. It includes the time to connect.
const READ_TIMEOUT: Duration = Duration::from_secs(45);
/// The read timeout while a log is followed. The stream is then opened again.
const FOLLOW_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(4);
/// The read timeout for a former board. The lines of the new board are delayed meanwhile.
const FORMER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a retry on a former board that has timed out.
const FORMER_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The time until a board that has too many followers is asked again.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(2);
/// A note is printed if a board is up, but cannot be followed for this time. A dead board is detected sooner.
const CUT_OFF_MAX: Duration = Duration::from_secs(10);
/// How long a board that is up is asked for the last lines of an instance that has ended.
const LAST_LINES_MAX: Duration = Duration::from_secs(30);
/// The last lines of a service reach the disk within this time after its end.
const WRITTEN_AFTER: Duration = Duration::from_millis(300);
/// A service may have started on another board this long before the status shows it.
const TABLE_LAG: Duration = Duration::from_secs(2);
/// An agent that has just started does not list all services yet.
const MISSING_MAX: Duration = Duration::from_secs(5);
/// More than all log files of an instance.
const PAST_BYTES_MAX: usize = 128 << 20;

/// The mesh as the board behind the API saw it last.
pub(super) struct MeshView<'a> {
    context: &'a Context,
    status: watch::Sender<Option<Status>>,
}

impl<'a> MeshView<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        Self { context, status: watch::Sender::new(None) }
    }

    /// Polls the status, also while the daemon restarts.
    pub(super) async fn keep_fresh(&self) -> Infallible {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok(status) = self.context.client().get("/v1/status").await {
                self.status.send_replace(Some(status));
            }
        }
    }

    /// All lines that a board has, and the failure if some are missing. Returns early if that board is down.
    pub(super) async fn read_all(&self, log: &mut LogReader) -> (Vec<String>, Outcome) {
        let node = log.board.as_ref().map(|board| board.node);
        let is_down = |status: &Status| {
            status.nodes.iter().any(|it| {
                Some(it.node) == node
                    && matches!(it.board_state(), BoardState::Down | BoardState::Asleep)
            })
        };
        let (mut all, mut bytes) = (Vec::new(), 0);
        let read = async {
            while let Some(lines) = log.next(self.context, false, READ_TIMEOUT).await? {
                bytes += lines.iter().map(String::len).sum::<usize>() + lines.len() + 1;
                if bytes > PAST_BYTES_MAX {
                    return Err(Failure::failed("it sends more than a log can hold"));
                }
                all.extend(lines);
            }
            Ok(())
        };
        let done = tokio::select! {
            done = read => done,
            () = self.until(is_down) => Err(Failure::new(Exit::Failed, "unreachable", "it is down")),
        };
        log.close();
        (all, done.map_err(|failure| log.explain(self.context, failure)))
    }

    async fn until(&self, mut condition: impl FnMut(&Status) -> bool) {
        let _ =
            self.status.subscribe().wait_for(|it| it.as_ref().is_some_and(&mut condition)).await;
    }

    fn is_up(&self, log: &LogReader) -> bool {
        self.status.borrow().as_ref().is_some_and(|status| is_up(status, log))
    }
}

fn is_up(status: &Status, log: &LogReader) -> bool {
    let node = log.board.as_ref().map(|board| board.node);
    status.nodes.iter().any(|it| Some(it.node) == node && it.board_state() == BoardState::Up)
}

/// Follows one instance.
pub(super) struct Follower {
    /// The index of its origin in the printer.
    number: usize,
    chosen: Chosen,
    current: LogReader,
    /// The boards that ran the instance before, each with the time at which its last lines are requested. None: they
    /// have been received.
    former: Vec<(LogReader, Option<Instant>)>,
    missing_since: Option<Instant>,
}

/// What has happened to a followed instance.
enum Change {
    Placed(Box<InstanceView>),
    Ended(&'static str),
    FormerIsBack,
}

/// A time in which a follower gets no answer.
#[derive(Default)]
struct Outage {
    since: Option<Instant>,
    is_reported: bool,
}

impl Outage {
    /// Call this after each failure. Returns true once for each outage.
    fn should_report(&mut self, is_board_up: bool) -> bool {
        self.since = is_board_up.then(|| self.since.unwrap_or_else(Instant::now));
        let is_long = self.since.is_some_and(|since| since.elapsed() > CUT_OFF_MAX);
        is_long && !std::mem::replace(&mut self.is_reported, true)
    }
}

/// What all followers share.
#[derive(Clone, Copy)]
struct Shared<'a> {
    mesh: &'a MeshView<'a>,
    printer: &'a Printer,
    query: &'a Query,
    /// Earlier lines on another board belong to an earlier run.
    from: Instant,
}

/// Follows these instances, and those that their services get, until all are stopped.
///
/// # Errors
/// The output is closed, or a board refuses.
pub(super) async fn all(
    followers: Vec<Follower>,
    (mesh, printer): (&MeshView<'_>, &Printer),
    query: &Query,
    began: Instant,
) -> Outcome {
    let shared =
        Shared { mesh, printer, query, from: began.checked_sub(TABLE_LAG).unwrap_or(began) };
    let with_siblings = followers.iter().map(|it| &it.chosen).filter(|it| it.with_siblings);
    let services: Vec<(String, Origin)> = with_siblings
        .filter_map(|it| Some((it.view.as_ref()?.service().to_owned(), it.origin.clone())))
        .collect();
    let mut running: FuturesUnordered<_> = followers.into_iter().map(|it| it.run(shared)).collect();
    let (mut changes, mut ended, mut result) = (mesh.status.subscribe(), Vec::new(), Ok(()));
    loop {
        tokio::select! {
            done = running.next() => match done {
                None => return result,
                Some(Ok(follower)) => ended.push(follower),
                Some(Err(failure)) if failure.exit == Exit::Ok => return Err(failure),
                Some(Err(failure)) if running.is_empty() => return Err(failure),
                Some(Err(failure)) => {
                    mesh.context.note(&failure.message);
                    result = Err(Failure { message: "not all logs could be followed".to_owned(), ..failure });
                }
            },
            _ = changes.changed() => {
                let status = changes.borrow().clone();
                let started = status.iter().flat_map(|it| &it.workloads);
                for view in started.filter(|it| matches!(it.service_state(), ServiceState::Starting | ServiceState::Running)) {
                    let is_it = |it: &mut Follower| it.chosen.origin.instance == view.instance;
                    running.extend(ended.extract_if(.., is_it).map(|it| it.run(shared)));
                    for (_, sibling) in services.iter().filter(|it| it.0 == view.service()) {
                        let new = Follower::of_new(shared, sibling, view).await;
                        running.extend(new.map(|it| it.run(shared)));
                    }
                }
            }
        }
    }
}

impl Follower {
    pub(super) fn new(number: usize, chosen: Chosen, current: LogReader) -> Self {
        Self { number, chosen, current, former: Vec::new(), missing_since: None }
    }

    /// None if the instance has a follower already.
    async fn of_new(shared: Shared<'_>, sibling: &Origin, view: &InstanceView) -> Option<Self> {
        let origin = Origin { instance: view.instance.clone(), ..sibling.clone() };
        if shared.printer.has(&origin) {
            return None;
        }
        let board = Some(target::board_of(shared.mesh.context, view).await.ok()?);
        let mut log = LogReader::new(&origin, board.clone(), shared.query);
        log.from = Some(shared.from);
        let number = shared.printer.add(origin.clone());
        Some(Self::new(
            number,
            Chosen { origin, view: Some(view.clone()), with_siblings: false, board },
            log,
        ))
    }

    /// Returns when the instance is stopped or removed.
    async fn run(mut self, shared: Shared<'_>) -> Outcome<Self> {
        let context = shared.mesh.context;
        let mut outage = Outage::default();
        loop {
            let Self { chosen, current, former, missing_since, .. } = &mut self;
            let mut change = None;
            let has_changed = |status: &Status| {
                change = chosen
                    .view
                    .as_ref()
                    .and_then(|it| change_of(status, it, former, missing_since));
                change.is_some()
            };
            let read = tokio::select! {
                biased;
                () = shared.mesh.until(has_changed) => None,
                read = current.next(context, true, FOLLOW_TIMEOUT) => Some(read),
            };
            match read {
                Some(Ok(Some(lines))) => {
                    outage = Outage::default();
                    shared.printer.print(lines.iter().map(|line| (self.number, &**line))).await?;
                    continue;
                }
                Some(Err(failure)) if is_permanent(&failure) => {
                    return Err(current.explain(context, failure));
                }
                Some(Err(failure)) => {
                    if outage.should_report(shared.mesh.is_up(current)) {
                        let (name, board, why) =
                            (&current.instance, current.name(), failure.message);
                        context.note(&format!(
                            "Cannot follow {name} on {board} ({why}). Trying again."
                        ));
                    }
                    sleep(POLL_INTERVAL).await;
                }
                Some(Ok(None)) => {
                    current.close();
                    sleep(BUSY_RETRY_DELAY).await;
                }
                None => {}
            }
            current.close();
            match change {
                Some(Change::Placed(view)) => self.switch_board(shared, *view).await?,
                Some(Change::FormerIsBack) => self.read_former(shared).await?,
                Some(Change::Ended(how)) => {
                    self.read_last(shared).await?;
                    context.note(&format!("{} is {how}.", self.current.instance));
                    return Ok(self);
                }
                None => {}
            }
        }
    }

    /// Prints the last lines of an instance that has ended, or says that they are missing.
    async fn read_last(&mut self, shared: Shared<'_>) -> Outcome {
        let (began, log) = (Instant::now(), &mut self.current);
        sleep(WRITTEN_AFTER).await;
        while !read_rest(shared, self.number, log).await? {
            if !shared.mesh.is_up(log) || began.elapsed() > LAST_LINES_MAX {
                let (name, board) = (&log.instance, log.name());
                let note =
                    format!("The last lines of {name} may be missing: {board} does not answer.");
                shared.mesh.context.note(&note);
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The instance has a new epoch, perhaps on another board.
    async fn switch_board(&mut self, shared: Shared<'_>, view: InstanceView) -> Outcome {
        let context = shared.mesh.context;
        sleep(WRITTEN_AFTER).await;
        // Without an answer, the next poll reports the same change again.
        let Ok(board) = target::board_of(context, &view).await else { return Ok(()) };
        self.chosen.view = Some(view);
        let is_there = |log: &LogReader| log.board.as_ref().is_some_and(|it| it.node == board.node);
        if is_there(&self.current) {
            return Ok(());
        }
        let known = self.former.iter().position(|(log, _)| is_there(log));
        let next = known.map(|log| self.former.remove(log).0).unwrap_or_else(|| {
            let mut log = LogReader::new(&self.chosen.origin, Some(board), shared.query);
            log.from = Some(shared.from);
            log
        });
        self.former.push((std::mem::replace(&mut self.current, next), Some(Instant::now())));
        self.read_former(shared).await?;
        context.note(&format!("{} has moved to {}.", self.current.instance, self.current.name()));
        Ok(())
    }

    async fn read_former(&mut self, shared: Shared<'_>) -> Outcome {
        for (log, due) in &mut self.former {
            if due.is_some_and(|at| at <= Instant::now()) && shared.mesh.is_up(log) {
                let is_read = read_rest(shared, self.number, log).await?;
                *due = (!is_read).then(|| Instant::now() + FORMER_RETRY_DELAY);
            }
        }
        Ok(())
    }
}

fn change_of(
    status: &Status,
    known: &InstanceView,
    former: &[(LogReader, Option<Instant>)],
    missing_since: &mut Option<Instant>,
) -> Option<Change> {
    let is_reported = status.master.is_some() || known.is_everywhere();
    let Some(view) = status.workloads.iter().find(|it| it.instance == known.instance) else {
        let is_gone =
            is_reported && missing_since.get_or_insert_with(Instant::now).elapsed() > MISSING_MAX;
        return is_gone.then_some(Change::Ended("removed"));
    };
    *missing_since = None;
    let is_back = |(log, due): &(LogReader, Option<Instant>)| {
        due.is_some_and(|at| at <= Instant::now()) && is_up(status, log)
    };
    if view.service_state() != ServiceState::Unknown
        && (&view.active, view.epoch) != (&known.active, known.epoch)
    {
        Some(Change::Placed(Box::new(view.clone())))
    } else if former.iter().any(is_back) {
        Some(Change::FormerIsBack)
    } else {
        (view.service_state() == ServiceState::Stopped).then_some(Change::Ended("stopped"))
    }
}

/// Prints the remaining lines of a board. Returns false if the read has failed and a retry may succeed.
async fn read_rest(shared: Shared<'_>, number: usize, log: &mut LogReader) -> Outcome<bool> {
    let is_read = loop {
        // A board of release 0.3.0 sends everything at once.
        let next = log.next(shared.mesh.context, false, FORMER_TIMEOUT);
        match timeout(FOLLOW_TIMEOUT, next).await {
            Ok(Ok(Some(lines))) => {
                shared.printer.print(lines.iter().map(|it| (number, &**it))).await?
            }
            Ok(Ok(None)) => break true,
            Ok(Err(failure)) => break is_permanent(&failure),
            Err(_) => break false,
        }
    };
    log.close();
    Ok(is_read)
}
