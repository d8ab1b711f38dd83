//! One process of an application. It reads and writes a map, watches it, writes a key that expires, and wants to lead.

mod candidate;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_messaging::maps::{
    FeedId, Request, Response, Selector, Transaction, Update, Versioned, Watches, WriteId,
    WriteNumbers,
};

use self::candidate::Candidate;
use super::server::Server;
use super::{Context, Message};
use crate::linearizable::{KEYS, Operation, Partial};
use crate::world::Rng;

const MAP: &str = "m";
/// Its values are the times before which they must not expire.
const EXPIRING_MAP: &str = "expiring";
const TTL: Duration = Duration::from_millis(1500);
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// What the boards have seen, for the checks.
#[derive(Default)]
pub(super) struct Observations {
    operations: Vec<Operation>,
    /// Counts the starts and the ends of operations.
    events: u64,
    pub(super) leaders: usize,
    highest_epoch: u64,
}

pub(super) struct Board {
    index: usize,
    numbers: WriteNumbers,
    pending: Option<Pending>,
    /// The version and the value that each key had at its last read.
    known: [(u64, u64); KEYS],
    candidate: Candidate,
    watches: Watches,
    /// The watches of both maps, each with what it has returned.
    views: [(u64, BTreeMap<String, Versioned>); 2],
    stream: Option<Stream>,
}

struct Pending {
    call: u64,
    /// Its index in the history. None: it writes the map whose keys expire.
    operation: Option<usize>,
    task: Task,
    send_at: Time,
}

enum Task {
    Read(usize),
    Write(WriteId, Request),
    /// With the number of its watch.
    List(u64),
}

/// A watch stream keeps its order, and loses nothing until it breaks.
struct Stream {
    run: usize,
    feed: FeedId,
    updates: VecDeque<Update>,
}

impl Observations {
    /// The operations, without the reads that got no answer.
    pub(super) fn history(&self) -> Vec<Operation> {
        let matters = |it: &&Operation| it.ended.is_some() || it.changes != [None; KEYS];
        self.operations.iter().filter(matters).copied().collect()
    }

    fn begin(&mut self, conditions: Partial, changes: Partial) -> usize {
        self.events += 1;
        self.operations.push(Operation { conditions, changes, began: self.events, ended: None });
        self.operations.len() - 1
    }
}

impl Board {
    pub(super) fn new(index: usize, rng: &mut Rng) -> Self {
        let mut watches = Watches::default();
        let views =
            [MAP, EXPIRING_MAP].map(|map| (add_watch(&mut watches, map, false), BTreeMap::new()));
        let (numbers, candidate) = (WriteNumbers::new(rng.below(u64::MAX)), Candidate::new(rng));
        Self {
            index,
            numbers,
            pending: None,
            known: [(0, 0); KEYS],
            candidate,
            watches,
            views,
            stream: None,
        }
    }

    pub(super) fn leads(&self, now: Time) -> bool {
        self.candidate.leads(now)
    }

    pub(super) fn step(
        &mut self,
        servers: &mut [Server],
        may_begin: bool,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if self.pending.is_none() && may_begin && context.rng.one_in(15) {
            self.begin_operation(context);
        }

        let mut requests = Vec::from_iter(self.candidate.step(context));
        if let Some(pending) = self.pending.as_mut().filter(|it| it.send_at <= context.now) {
            pending.send_at = context.now + RETRY_DELAY;
            requests.extend(pending.task.request().map(|request| (pending.call, request)));
        }
        for (call, request) in requests {
            let message =
                Message::Request(choose_run(servers, context), (self.index, call), request);
            context.network.send(context.now, &mut context.rng, message);
        }

        self.advance_stream(servers, context);
        self.read_watches(context)
    }

    pub(super) fn on_response(
        &mut self,
        call: u64,
        response: Response,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let Some(pending) = self.pending.take_if(|pending| pending.call == call) else {
            return self.candidate.on_response(self.index, call, &response, context);
        };

        let mut found = [None; KEYS];
        match (&pending.task, &response) {
            (Task::Read(key), Response::Value(entry)) => {
                found[*key] = Some(self.learn(*key, entry))
            }
            (Task::Write(id, _), Response::Done(_) | Response::Conflict) => self.numbers.end(*id),
            _ => return Err(format!("answers-fit: board {} gets {response:?}", self.index)),
        }
        self.end_operation(&pending, found, response != Response::Conflict, context);
        Ok(())
    }

    /// Checks what must hold some seconds after the last fault and the last write.
    pub(super) fn check_settled(&self, other: &Self) -> Result<(), String> {
        let [(_, view), (_, expiring)] = &self.views;
        let rule = if self.pending.is_some() {
            "calls-end: an operation has no answer"
        } else if *view != other.views[0].1 {
            "watches-converge: its watch has ended with other values than that of another board"
        } else if !expiring.is_empty() {
            "keys-expire: its watch still has a key that should have expired"
        } else {
            return Ok(());
        };
        Err(format!("{rule}, on board {}", self.index))
    }

    fn begin_operation(&mut self, context: &mut Context<'_>) {
        let (rng, seen) = (&mut context.rng, &mut context.seen);
        let (mut conditions, mut changes) = ([None; KEYS], [None; KEYS]);
        let mut write = Transaction { map: MAP.into(), ..Transaction::default() };

        let task = match rng.below(8) {
            0..3 => Task::Read(rng.index(KEYS)),
            3 => Task::List(add_watch(&mut self.watches, MAP, true)),
            4 => {
                let earliest_end = Some((context.now + TTL).0.to_string());
                (write.map, write.ttl_ms) = (EXPIRING_MAP.into(), Some(TTL.as_millis() as u64));
                write.changes.push((rng.below(u64::MAX).to_string(), earliest_end));
                self.number(write.clone())
            }
            _ => {
                // Each write has its own value, so a version stands for a value.
                for key in [rng.index(KEYS), rng.index(KEYS)] {
                    let value = if rng.one_in(6) { 0 } else { seen.events + 1 };
                    changes[key] = Some(value);
                    write.changes.push((key.to_string(), (value != 0).then(|| value.to_string())));
                }
                for key in (0..KEYS).filter(|_| rng.one_in(4)) {
                    conditions[key] = Some(self.known[key].1);
                    write.expected.push((key.to_string(), self.known[key].0));
                }
                self.number(write.clone())
            }
        };

        let operation = (write.map == MAP).then(|| seen.begin(conditions, changes));
        self.pending =
            Some(Pending { call: rng.below(u64::MAX), operation, task, send_at: context.now });
    }

    fn number(&mut self, write: Transaction) -> Task {
        let id = self.numbers.begin().expect("a board has one write at a time");
        Task::Write(id, write.into_request(id))
    }

    /// `found` has the values that a read has returned.
    fn end_operation(
        &self,
        pending: &Pending,
        found: Partial,
        has_held: bool,
        context: &mut Context<'_>,
    ) {
        let Some(index) = pending.operation else { return };
        context.seen.events += 1;
        let operation = &mut context.seen.operations[index];
        operation.ended = Some((context.seen.events, has_held));
        if !matches!(pending.task, Task::Write(..)) {
            operation.conditions = found;
        }
        context.trace.note(context.now, format_args!("board {}: {operation:?}", self.index));
    }

    /// Returns the value of a key that was read.
    fn learn(&mut self, key: usize, entry: &Versioned) -> u64 {
        self.known[key] = (entry.version, number_in(entry));
        self.known[key].1
    }

    fn advance_stream(&mut self, servers: &mut [Server], context: &mut Context<'_>) {
        let newest = servers.len() - 1;
        let is_faulty = context.network.fault_period.is_some();
        let mut breaks = |stream: &mut Stream| {
            let notices_takeover = stream.run != newest && context.rng.one_in(20);
            notices_takeover || is_faulty && context.rng.one_in(200)
        };
        if let Some(Stream { run, feed, .. }) = self.stream.take_if(&mut breaks) {
            servers[run].service.close_feed(feed);
            self.watches.on_disconnect();
        }

        let stream = self.stream.get_or_insert_with(|| {
            let run = choose_run(servers, context);
            Stream { run, feed: servers[run].service.open_feed(), updates: VecDeque::new() }
        });
        let server = &mut servers[stream.run];
        if context.rng.one_in(2) && !server.is_dead() {
            let requests = std::iter::from_fn(|| self.watches.next_request());
            requests.for_each(|request| server.service.on_watch_request(stream.feed, request));
            let lease_left = server.lease_left(context);
            stream.updates.extend(server.service.take_update(stream.feed, false, lease_left));
        }
        if let Some(update) = stream.updates.pop_front_if(|_| context.rng.one_in(2)) {
            self.watches.on_update(update);
        }
    }

    fn read_watches(&mut self, context: &mut Context<'_>) -> Result<(), String> {
        if let Some(Pending { task: Task::List(id), .. }) = self.pending
            && let Some(mut all) = self.watches.take_list(id)
            && let Some(pending) = self.pending.take()
        {
            self.watches.remove(id);
            let mut learn =
                |key: usize| self.learn(key, &all.remove(&key.to_string()).unwrap_or_default());
            let found = std::array::from_fn(|key| Some(learn(key)));
            self.end_operation(&pending, found, true, context);
        }

        for (is_expiring, (id, view)) in [false, true].into_iter().zip(&mut self.views) {
            while let Some((key, entry)) = self.watches.next_change(*id) {
                let before = view.remove(&key).unwrap_or_default();
                if entry.json.is_some() && entry.version <= before.version {
                    return Err(format!("watches-advance: {entry:?} follows {before:?}"));
                }
                if is_expiring && entry.json.is_none() && context.now.0 < number_in(&before) {
                    return Err(format!("never-expires-early: the key {key} is gone"));
                }
                view.extend(entry.json.is_some().then_some((key, entry)));
            }
        }
        Ok(())
    }
}

impl Task {
    fn request(&self) -> Option<Request> {
        match self {
            Self::Read(key) => {
                Some(Request::Get { key: (MAP.into(), key.to_string()), unless: None })
            }
            Self::Write(_, request) => Some(request.clone()),
            Self::List(_) => None,
        }
    }
}

fn add_watch(watches: &mut Watches, map: &str, is_list: bool) -> u64 {
    let selector = Selector { key: (map.into(), String::new()), is_prefix: true };
    watches.add(selector, is_list).expect("a board has three watches")
}

/// A board may not know of the last takeover yet.
fn choose_run(servers: &[Server], context: &mut Context<'_>) -> usize {
    let is_behind = context.network.fault_period.is_some() && context.rng.one_in(5);
    (servers.len() - 1).saturating_sub(is_behind.into())
}

fn number_in(entry: &Versioned) -> u64 {
    entry.json.as_ref().and_then(|json| json.parse().ok()).unwrap_or(0)
}
