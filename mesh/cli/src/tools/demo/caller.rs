//! A client of the service that knows only its name.
//!
//! The client asks any living board where the service is. It writes over several connections, reads over
//! another one, and records every acknowledged write. After an error it repeats the write under the same key,
//! wherever the service is then. At the end it reads back every acknowledged write.
//!
//! - `call` asks boards and calls the service.
//! - `ledger` records the acknowledged writes.

pub(crate) mod call;
pub(crate) mod ledger;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use self::call::{Connection, Guide};
use self::ledger::{Ack, Figures, Ledger};
use super::rng::Dice;
use crate::base::exit::{Failure, Outcome};

/// The pause before a request is repeated.
const AGAIN: Duration = Duration::from_millis(10);
/// How many connections read back.
const READERS: usize = 8;
/// The number of the connection for the first writes, which only make a state to copy.
const LOAD: usize = 999;
const LOAD_BYTES: usize = 4096;

/// The settings of the client.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The service.
    pub(super) name: &'static str,
    /// The folders of the boards to ask.
    pub(super) homes: Vec<PathBuf>,
    /// The addresses of the boards, if the clients know nothing else. Otherwise they ask where the service is.
    pub(super) fixed: Vec<String>,
    /// The file for the acknowledged writes.
    pub(super) file: PathBuf,
    /// Connections that write at the same time.
    pub(super) connections: usize,
    /// The time between two writes of one connection, if the answer comes earlier.
    pub(super) every: Duration,
    /// The time limit of one write.
    pub(super) patience: Duration,
    /// The time limit of one read.
    pub(super) read_patience: Duration,
}

/// The client and its writers.
#[derive(Debug)]
pub(super) struct Caller {
    plan: Plan,
    guide: Arc<Guide>,
    ledger: Arc<Ledger>,
    // Dropping this ends them.
    writers: JoinSet<()>,
}

/// The result of reading everything back.
#[derive(Clone, Debug)]
pub(super) struct Audit {
    /// How many writes were acknowledged.
    pub(super) all: usize,
    /// The writes that are lost.
    pub(super) lost: Vec<Ack>,
}

impl Caller {
    /// Creates the record of acknowledged writes. Writes nothing to the service yet.
    ///
    /// # Errors
    /// The file cannot be made.
    pub(super) fn new(plan: Plan) -> Outcome<Self> {
        let ledger = Ledger::new(plan.file.clone()).map_err(|error| account(&error))?;
        let guide = Arc::new(Guide::new(plan.name, plan.homes.clone(), plan.fixed.clone()));
        Ok(Self { plan, guide, ledger: Arc::new(ledger), writers: JoinSet::new() })
    }

    /// Finds the service by asking boards.
    pub(super) fn guide(&self) -> &Arc<Guide> {
        &self.guide
    }

    /// The record of acknowledged writes.
    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Writes this many different values of 4 KiB, so that there is a state to copy. Returns false if that
    /// takes too long.
    pub(super) async fn load(&mut self, values: u64, patience: Duration) -> bool {
        let mut work = JoinSet::new();
        for part in 0..READERS as u64 {
            let (guide, ledger, wait) =
                (self.guide.clone(), self.ledger.clone(), self.plan.patience);
            let counts = (1..=values).filter(move |count| count % READERS as u64 == part);
            work.spawn(async move {
                let mut connection = None;
                for count in counts {
                    while !write_one(&guide, &ledger, &mut connection, (LOAD, count), wait).await {
                        sleep(AGAIN).await;
                    }
                }
            });
        }
        timeout(patience, work.join_all()).await.is_ok()
    }

    /// Starts to write and to read without end.
    pub(super) fn start(&mut self) {
        self.start_writers();
        let (guide, ledger) = (self.guide.clone(), self.ledger.clone());
        self.writers.spawn(read_on(guide, ledger, self.plan.read_patience));
    }

    /// Starts to write without end.
    pub(super) fn start_writers(&mut self) {
        for number in 0..self.plan.connections {
            let (guide, ledger) = (self.guide.clone(), self.ledger.clone());
            self.writers.spawn(write_on(guide, ledger, number, self.plan.clone()));
        }
    }

    /// The figures since `from_us`.
    pub(super) fn figures(&self, from_us: u64) -> Figures {
        self.ledger.figures(from_us)
    }

    /// Waits until each connection has another acknowledged write. Returns false if that takes too long.
    pub(super) async fn goes_on(&self, patience: Duration) -> bool {
        let (begun, from) = (Instant::now(), self.ledger.len());
        while begun.elapsed() < patience {
            let since = self.ledger.since(from);
            if (0..self.plan.connections).all(|it| since.iter().any(|ack| ack.connection == it)) {
                return true;
            }
            sleep(AGAIN).await;
        }
        false
    }

    /// Waits for the first acknowledged write under a later epoch than `epoch`.
    pub(super) async fn answered_after(&self, epoch: u64, patience: Duration) -> Option<Ack> {
        let begun = Instant::now();
        loop {
            let first = self.ledger.first_after(epoch);
            if first.is_some() || begun.elapsed() > patience {
                return first;
            }
            sleep(AGAIN).await;
        }
    }

    /// Waits for the first answer under a later epoch than `epoch`; Unix microseconds.
    pub(super) async fn read_after(&self, epoch: u64, patience: Duration) -> Option<u64> {
        let begun = Instant::now();
        loop {
            let first = self.ledger.first_read_after(epoch);
            if first.is_some() || begun.elapsed() > patience {
                return first;
            }
            sleep(AGAIN).await;
        }
    }

    /// Reads these writes back.
    ///
    /// # Errors
    /// The service does not return them in time.
    pub(super) fn audit(
        &self,
        acks: Vec<Ack>,
        patience: Duration,
    ) -> impl Future<Output = Outcome<Audit>> + use<> {
        let all = acks.len();
        let mut readers = JoinSet::new();
        for part in acks.chunks(all.div_ceil(READERS).max(1)) {
            let (guide, part, wait) = (self.guide.clone(), part.to_vec(), self.plan.patience);
            readers.spawn(async move { missing(&guide, part, wait).await });
        }
        async move {
            let late = |_| Failure::failed("timeout while the demo read its writes back");
            let parts = timeout(patience, readers.join_all()).await.map_err(late)?;
            let mut lost: Vec<Ack> = parts.into_iter().flatten().collect();
            lost.sort_by_key(|ack| ack.at_us);
            Ok(Audit { all, lost })
        }
    }

    /// Stops the writers and reads back every write in the file.
    ///
    /// # Errors
    /// The service cannot be asked, or the file is incomplete.
    pub(super) async fn finish(&mut self, patience: Duration) -> Outcome<Audit> {
        self.writers.shutdown().await;
        let empty = self.plan.file.with_extension("end");
        let fresh = Ledger::new(empty).map_err(|error| account(&error))?;
        let ledger = std::mem::replace(&mut self.ledger, Arc::new(fresh));
        let ledger = Arc::try_unwrap(ledger)
            .map_err(|_| Failure::failed("a writer still runs; this is a bug in the demo"))?;
        let acks = ledger.close().map_err(|error| account(&error))?;
        self.audit(acks, patience).await
    }
}

async fn write_on(guide: Arc<Guide>, ledger: Arc<Ledger>, number: usize, plan: Plan) {
    let (mut connection, mut count) = (None, 1);
    let mut tick = interval(plan.every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        while !write_one(&guide, &ledger, &mut connection, (number, count), plan.patience).await {
            sleep(AGAIN).await;
        }
        count += 1;
    }
}

/// Reads without end. Only the board of the service is needed for an answer.
async fn read_on(guide: Arc<Guide>, ledger: Arc<Ledger>, patience: Duration) {
    let mut connection: Option<Connection> = None;
    let mut tick = interval(AGAIN);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if connection.is_none() {
            connection = guide.connect().await;
        }
        let answer = match &mut connection {
            Some(open) => open.call(Method::GET, &key_of(0, 1), Bytes::new(), patience).await,
            None => None,
        };
        match answer {
            Some(it) if matches!(it.status, StatusCode::OK | StatusCode::NOT_FOUND) => {
                ledger.was_read(it.epoch);
            }
            _ => {
                connection = None;
                guide.doubt().await;
            }
        }
    }
}

/// Makes one write. Returns false if it was not acknowledged.
async fn write_one(
    guide: &Guide,
    ledger: &Ledger,
    connection: &mut Option<Connection>,
    (number, count): (usize, u64),
    patience: Duration,
) -> bool {
    if connection.is_none() {
        *connection = guide.connect().await;
    }
    let Some(open) = connection else {
        // Nobody answers at this address any more, but another board may know the new one.
        guide.doubt().await;
        return false;
    };
    let (path, body) = (key_of(number, count), value_of(number, count));
    let answer = open.call(Method::PUT, &path, body, patience).await;
    match answer {
        Some(answer) if answer.status == StatusCode::NO_CONTENT => {
            ledger.acknowledged(number, count, answer.epoch);
            true
        }
        _ => {
            ledger.failed();
            *connection = None;
            guide.doubt().await;
            false
        }
    }
}

/// The writes that cannot be read back unchanged.
async fn missing(guide: &Guide, acks: Vec<Ack>, patience: Duration) -> Vec<Ack> {
    let mut connection: Option<Connection> = None;
    let mut missing = Vec::new();
    for ack in acks {
        let found = loop {
            if connection.is_none() {
                connection = guide.connect().await;
            }
            if let Some(open) = &mut connection {
                let path = key_of(ack.connection, ack.count);
                match open.call(Method::GET, &path, Bytes::new(), patience).await {
                    Some(answer) if answer.status == StatusCode::OK => break answer.body,
                    Some(answer) if answer.status == StatusCode::NOT_FOUND => break Bytes::new(),
                    _ => connection = None,
                }
            }
            guide.doubt().await;
            sleep(AGAIN).await;
        };
        if found != value_of(ack.connection, ack.count) {
            missing.push(ack);
        }
    }
    missing
}

fn key_of(number: usize, count: u64) -> String {
    format!("/k/caller-{number}-{count}")
}

fn value_of(number: usize, count: u64) -> Bytes {
    if number != LOAD {
        return format!("write {count} of connection {number}").into();
    }
    let mut dice = Dice::new(count);
    let numbers = std::iter::repeat_with(|| dice.next().to_le_bytes());
    numbers.flatten().take(LOAD_BYTES).collect()
}

fn account(error: &std::io::Error) -> Failure {
    Failure::failed(format!("the demo cannot record its writes: {error}"))
}
