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

use hedgerow_sys::tasks::SpawnTask as _;
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use tokio::task::JoinSet;
use tokio::time::{self, MissedTickBehavior, interval, sleep};

use self::call::{Connection, Resolver};
use self::ledger::{Ack, Ledger, Metrics};
use super::rng::Rng;
use crate::base::exit::{Failure, Outcome};

/// The pause before a request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(10);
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
    pub(super) timeout: Duration,
    /// The time limit of one read.
    pub(super) read_timeout: Duration,
}

/// The client and its writers.
#[derive(Debug)]
pub(super) struct Caller {
    plan: Plan,
    resolver: Arc<Resolver>,
    ledger: Arc<Ledger>,
    // Dropping the set ends its tasks.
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
        let ledger = Ledger::new(plan.file.clone()).map_err(|error| ledger_error(&error))?;
        let resolver = Arc::new(Resolver::new(plan.name, plan.homes.clone(), plan.fixed.clone()));
        Ok(Self { plan, resolver, ledger: Arc::new(ledger), writers: JoinSet::new() })
    }

    /// Finds the service by asking boards.
    pub(super) fn resolver(&self) -> &Arc<Resolver> {
        &self.resolver
    }

    /// The record of acknowledged writes.
    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Writes `values` different values of 4 KiB, so that there is a state to copy. Returns false on a timeout.
    pub(super) async fn load(&mut self, values: u64, timeout: Duration) -> bool {
        let mut work = JoinSet::new();
        for part in 0..READERS as u64 {
            let (resolver, ledger, wait) =
                (self.resolver.clone(), self.ledger.clone(), self.plan.timeout);
            let counts = (1..=values).filter(move |count| count % READERS as u64 == part);
            work.spawn_boxed(async move {
                let mut connection = None;
                for count in counts {
                    while !write_one(&resolver, &ledger, &mut connection, (LOAD, count), wait).await
                    {
                        sleep(RETRY_DELAY).await;
                    }
                }
            });
        }
        time::timeout(timeout, work.join_all()).await.is_ok()
    }

    /// Starts to write and to read forever.
    pub(super) fn start(&mut self) {
        self.start_writers();
        let (resolver, ledger) = (self.resolver.clone(), self.ledger.clone());
        self.writers.spawn_boxed(read_loop(resolver, ledger, self.plan.read_timeout));
    }

    /// Starts to write forever.
    pub(super) fn start_writers(&mut self) {
        for number in 0..self.plan.connections {
            let (resolver, ledger) = (self.resolver.clone(), self.ledger.clone());
            self.writers.spawn_boxed(write_loop(resolver, ledger, number, self.plan.clone()));
        }
    }

    /// The metrics since `from_us`.
    pub(super) fn metrics(&self, from_us: u64) -> Metrics {
        self.ledger.metrics(from_us)
    }

    /// Waits until each connection has another acknowledged write. Returns false if that takes too long.
    pub(super) async fn makes_progress(&self, timeout: Duration) -> bool {
        let (begun, from) = (Instant::now(), self.ledger.len());
        while begun.elapsed() < timeout {
            let since = self.ledger.since(from);
            if (0..self.plan.connections).all(|it| since.iter().any(|ack| ack.connection == it)) {
                return true;
            }
            sleep(RETRY_DELAY).await;
        }
        false
    }

    /// Waits for the first acknowledged write under a later epoch than `epoch`.
    pub(super) async fn answered_after(&self, epoch: u64, timeout: Duration) -> Option<Ack> {
        poll_within(timeout, || self.ledger.first_after(epoch)).await
    }

    /// Waits for the first answer under a later epoch than `epoch`; Unix microseconds.
    pub(super) async fn read_after(&self, epoch: u64, timeout: Duration) -> Option<u64> {
        poll_within(timeout, || self.ledger.first_read_after(epoch)).await
    }

    /// Reads these writes back.
    ///
    /// # Errors
    /// The service does not return them in time.
    pub(super) fn audit(
        &self,
        acks: Vec<Ack>,
        timeout: Duration,
    ) -> impl Future<Output = Outcome<Audit>> + use<> {
        let all = acks.len();
        let mut readers = JoinSet::new();
        for part in acks.chunks(all.div_ceil(READERS).max(1)) {
            let (resolver, part, wait) = (self.resolver.clone(), part.to_vec(), self.plan.timeout);
            readers.spawn_boxed(async move { missing(&resolver, part, wait).await });
        }
        async move {
            let late = |_| Failure::failed("timeout while the demo read its writes back");
            let parts = time::timeout(timeout, readers.join_all()).await.map_err(late)?;
            let mut lost: Vec<Ack> = parts.into_iter().flatten().collect();
            lost.sort_by_key(|ack| ack.at_us);
            Ok(Audit { all, lost })
        }
    }

    /// Stops the writers and reads back every write in the file.
    ///
    /// # Errors
    /// The service cannot be asked, or the file is incomplete.
    pub(super) async fn finish(&mut self, timeout: Duration) -> Outcome<Audit> {
        self.writers.shutdown().await;
        let empty = self.plan.file.with_extension("end");
        let fresh = Ledger::new(empty).map_err(|error| ledger_error(&error))?;
        let ledger = std::mem::replace(&mut self.ledger, Arc::new(fresh));
        let ledger = Arc::try_unwrap(ledger)
            .map_err(|_| Failure::failed("a writer still runs; this is a bug in the demo"))?;
        let acks = ledger.close().map_err(|error| ledger_error(&error))?;
        self.audit(acks, timeout).await
    }
}

async fn write_loop(resolver: Arc<Resolver>, ledger: Arc<Ledger>, number: usize, plan: Plan) {
    let (mut connection, mut count) = (None, 1);
    let mut tick = interval(plan.every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        while !write_one(&resolver, &ledger, &mut connection, (number, count), plan.timeout).await {
            sleep(RETRY_DELAY).await;
        }
        count += 1;
    }
}

/// Reads forever. Only the board of the service is needed for an answer.
async fn read_loop(resolver: Arc<Resolver>, ledger: Arc<Ledger>, timeout: Duration) {
    let mut connection: Option<Connection> = None;
    let mut tick = interval(RETRY_DELAY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if connection.is_none() {
            connection = resolver.connect().await;
        }
        let answer = match &mut connection {
            Some(open) => open.call(Method::GET, &key_of(0, 1), Bytes::new(), timeout).await,
            None => None,
        };
        match answer {
            Some(it) if matches!(it.status, StatusCode::OK | StatusCode::NOT_FOUND) => {
                ledger.was_read(it.epoch);
            }
            _ => {
                connection = None;
                resolver.invalidate().await;
            }
        }
    }
}

/// Makes one write. Returns false if it was not acknowledged.
async fn write_one(
    resolver: &Resolver,
    ledger: &Ledger,
    connection: &mut Option<Connection>,
    (number, count): (usize, u64),
    timeout: Duration,
) -> bool {
    if connection.is_none() {
        *connection = resolver.connect().await;
    }
    let Some(open) = connection else {
        // Nobody answers at this address any more, but another board may know the new one.
        resolver.invalidate().await;
        return false;
    };
    let (path, body) = (key_of(number, count), value_of(number, count));
    let answer = open.call(Method::PUT, &path, body, timeout).await;
    match answer {
        Some(answer) if answer.status == StatusCode::NO_CONTENT => {
            ledger.acknowledged(number, count, answer.epoch);
            true
        }
        _ => {
            ledger.failed();
            *connection = None;
            resolver.invalidate().await;
            false
        }
    }
}

/// The writes that cannot be read back unchanged.
async fn missing(resolver: &Resolver, acks: Vec<Ack>, timeout: Duration) -> Vec<Ack> {
    let mut connection: Option<Connection> = None;
    let mut missing = Vec::new();
    for ack in acks {
        let found = loop {
            if connection.is_none() {
                connection = resolver.connect().await;
            }
            if let Some(open) = &mut connection {
                let path = key_of(ack.connection, ack.count);
                match open.call(Method::GET, &path, Bytes::new(), timeout).await {
                    Some(answer) if answer.status == StatusCode::OK => break answer.body,
                    Some(answer) if answer.status == StatusCode::NOT_FOUND => break Bytes::new(),
                    _ => connection = None,
                }
            }
            resolver.invalidate().await;
            sleep(RETRY_DELAY).await;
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
    let mut rng = Rng::new(count);
    let numbers = std::iter::repeat_with(|| rng.next().to_le_bytes());
    numbers.flatten().take(LOAD_BYTES).collect()
}

fn ledger_error(error: &std::io::Error) -> Failure {
    Failure::failed(format!("the demo cannot record its writes: {error}"))
}

/// Polls until `find` returns a value. None if the timeout passes first.
async fn poll_within<T>(timeout: Duration, find: impl Fn() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = find();
        if found.is_some() || begun.elapsed() > timeout {
            return found;
        }
        sleep(RETRY_DELAY).await;
    }
}
