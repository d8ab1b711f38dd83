//! `trial pause`: pauses processes of the board that runs the service and continues them, as happens with a
//! virtual machine or a slow disk. Two services must never answer at once.
//!
//! In odd runs only the agent is paused, for three leases: the shim freezes the service when its lease ends. In
//! even runs agent, shim and service are paused. When they continue, the old service must die before it
//! acknowledges anything.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_sys::tasks::SpawnTask as _;
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use rustix::process::{Pid, Signal};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Summary, audit};
use crate::base::exit::Outcome;
use crate::tools::demo::caller::call::{Connection, Resolver};
use crate::tools::demo::caller::ledger::unix_us;
use crate::tools::demo::session::Session;
use crate::tools::demo::{deaths, processes, service};

/// The time between two requests to one address.
const ASK_EVERY: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Asks every known address of the service all the time.
#[derive(Debug)]
struct Poll {
    answers: Arc<Mutex<Vec<Answered>>>,
    // Dropping the set ends its tasks.
    _tasks: JoinSet<()>,
}

/// One good answer.
#[derive(Clone, Copy, Debug)]
struct Answered {
    epoch: u64,
    asked_us: u64,
    answered_us: u64,
}

/// Runs the trial.
pub(super) async fn pauses(session: &mut Session, runs: u32, summary: &mut Summary) -> Outcome {
    let poll = Poll::start(session.caller.resolver().clone(), session.testbed.timeouts.0.lease);
    let (mut deaths_ms, mut answers) = (Vec::new(), Vec::new());
    eprintln!("run  board  paused      epochs   answer ms  old dead after ms");
    for run in 1..=runs {
        sleep(session.rng.between(Duration::from_millis(200), Duration::from_secs(1))).await;
        let Some(current) = service::locate(&session.testbed).await else { break };
        let all = run % 2 == 0;
        let board = &session.testbed.boards[current.active];
        let name = board.name.clone();
        let agent: Vec<Pid> = board.agent().into_iter().collect();
        let below = processes::with_services(&board.home);
        let paused = if all { [agent.clone(), below.clone()].concat() } else { agent };
        session.killed.push(current.active);
        let (from_us, lease) = (unix_us(), session.testbed.timeouts.0.lease);
        processes::signal(&paused, Signal::STOP);
        sleep(lease * 3).await;
        let resumed_us = unix_us();
        processes::signal(&paused, Signal::CONT);
        let dead = until_dead(&below, session.testbed.timeouts.takeover()).await;
        let timeout = session.testbed.timeouts.takeover();
        let answered = session.caller.read_after(current.epoch, timeout).await;
        let (Some(dead), Some(answered)) = (dead, answered) else {
            summary.fails(format!("run {run}: the old service lives, or no new one answers"));
            break;
        };
        let answer_ms = answered.saturating_sub(from_us) / 1000;
        let now = service::locate(&session.testbed).await.map_or(0, |current| current.epoch);
        eprintln!(
            "{run:>3}  {name:<6} {:<10} {:>3} ->{now:>3} {answer_ms:>10} {:>18.1}",
            if all { "everything" } else { "the agent" },
            current.epoch,
            dead.as_secs_f64() * 1000.0
        );
        if all {
            deaths_ms.push(u64::try_from(dead.as_millis()).unwrap_or(u64::MAX));
            late_answers(&poll, session, (current.epoch, resumed_us), run, summary);
        }
        answers.push(answer_ms);
        summary.runs = run;
        if !deaths::healthy(session).await? {
            summary.fails(format!("run {run}: the mesh did not recover in time"));
            break;
        }
    }
    let overlaps = poll.overlaps();
    if overlaps > 0 {
        summary.fails(format!("{overlaps} answers of an old service after one of a newer"));
    }
    summary.metric("answer_ms", answers);
    summary.metric("old_dead_after_ms", deaths_ms);
    summary.metric("good_answers", vec![poll.all().len() as u64]);
    summary.metric("answers_of_two", vec![overlaps]);
    audit(session, summary).await
}

/// Adds a failure if the old service answered or acknowledged anything after it was continued.
fn late_answers(
    poll: &Poll,
    session: &Session,
    (epoch, resumed_us): (u64, u64),
    run: u32,
    summary: &mut Summary,
) {
    let late = |it: &&Answered| it.epoch == epoch && it.answered_us >= resumed_us;
    let answers = poll.all().iter().filter(late).count();
    let acks = session.caller.ledger().since(0);
    let acks = acks.iter().filter(|ack| ack.epoch == epoch && ack.at_us >= resumed_us).count();
    if answers + acks > 0 {
        summary.fails(format!(
            "run {run}: after its pause the old service gave {answers} answers and acknowledged \
             {acks} writes"
        ));
    }
}

async fn until_dead(processes: &[Pid], timeout: Duration) -> Option<Duration> {
    let begun = Instant::now();
    while processes.iter().any(|process| processes::is_alive(*process)) {
        if begun.elapsed() > timeout {
            return None;
        }
        sleep(POLL_INTERVAL).await;
    }
    Some(begun.elapsed())
}

impl Poll {
    fn start(resolver: Arc<Resolver>, timeout: Duration) -> Self {
        let answers = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        tasks.spawn_boxed(ask_all(resolver, timeout, answers.clone()));
        Self { answers, _tasks: tasks }
    }

    fn all(&self) -> Vec<Answered> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How many answers an old service gave to requests that were asked after a newer one had answered.
    fn overlaps(&self) -> u64 {
        let all = self.all();
        let mut first: BTreeMap<u64, u64> = BTreeMap::new();
        for it in &all {
            let at = first.entry(it.epoch).or_insert(it.answered_us);
            *at = (*at).min(it.answered_us);
        }
        let newer = |it: &&Answered| {
            first.range(it.epoch + 1..).any(|(_, answered_us)| it.asked_us > *answered_us)
        };
        all.iter().filter(newer).count() as u64
    }
}

/// Starts a task for each address as soon as a board names it.
async fn ask_all(resolver: Arc<Resolver>, timeout: Duration, answers: Arc<Mutex<Vec<Answered>>>) {
    let mut known = Vec::new();
    let mut tasks = JoinSet::new();
    loop {
        for address in resolver.discovered() {
            if !known.contains(&address) {
                known.push(address.clone());
                tasks.spawn_boxed(ask(address, timeout, answers.clone()));
            }
        }
        sleep(ASK_EVERY).await;
    }
}

async fn ask(address: String, timeout: Duration, answers: Arc<Mutex<Vec<Answered>>>) {
    let mut connection = None;
    loop {
        sleep(ASK_EVERY).await;
        if connection.is_none() {
            connection = Connection::open(address.clone()).await;
        }
        let Some(open) = &mut connection else { continue };
        let asked_us = unix_us();
        match open.call(Method::GET, "/healthz", Bytes::new(), timeout).await {
            Some(answer) if answer.status == StatusCode::OK => {
                let (epoch, answered_us) = (answer.epoch, unix_us());
                let mut answers = answers.lock().unwrap_or_else(PoisonError::into_inner);
                answers.push(Answered { epoch, asked_us, answered_us });
            }
            _ => connection = None,
        }
    }
}
