//! One run of the service of the maps.
//!
//! A write changes the state at once, and its response waits until a commit covers it. The driver makes one commit at a
//! time, with all writes that have come meanwhile. Nothing leaves without a lease (rule `answers-are-committed`).

mod leaders;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;

use super::feed::{Feed, FeedId};
use super::table::Change;
use super::writes::Arrival;
use super::{
    BYTES_MAX, Extras, Key, POLL_TIME, Record, Request, Response, State, Transaction, Update,
    WatchRequest, WriteId, cost, legacy,
};

/// Versions of a new epoch begin at its number times 2^32. So they also rise after a return to an older state.
const EPOCH_SHIFT: u32 = 32;
/// While keys wait for their expiry, the clock is committed at least this often. A takeover delays them by no more.
const CLOCK_COMMIT_MS: u64 = 60_000;
/// The keys that expire in one step, so that requests are served in between.
const EXPIRIES_MAX: usize = 4096;

/// How the state is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Log,
    /// See [`legacy`].
    Legacy,
}

/// `C` stands for a caller, and comes back with its response.
#[derive(Debug)]
pub struct Service<C> {
    state: State,
    format: Format,
    /// When this run began, on the clock of the board and on that of the state.
    began: (Time, u64),
    committed: u64,
    /// The changes since the last record.
    unwritten: Record,
    /// The responses, each with the version that must be committed first. The versions never fall.
    waiting: VecDeque<(u64, C, Response)>,
    ready: Vec<(C, Response)>,
    /// The requests that wait for a change of a key.
    polls: BTreeMap<Key, Vec<Poll<C>>>,
    /// When each leadership ends.
    deadlines: BTreeMap<String, Time>,
    /// No poll and no leadership ends before this time.
    next_deadline: Time,
    feeds: BTreeMap<FeedId, Feed>,
    feeds_opened: u64,
}

#[derive(Debug)]
struct Poll<C> {
    until: Time,
    caller: C,
    /// The response, unless that is the content of the key.
    response: Option<Response>,
}

impl<C> Service<C> {
    /// `epoch` is higher than that of each earlier run on another board.
    pub fn new(mut state: State, format: Format, epoch: u64, now: Time) -> Self {
        // The state may be on this board alone, so it needs a commit, too.
        state.version = state.version.max(epoch << EPOCH_SHIFT) + 1;

        let mut service = Self {
            began: (now, state.clock_ms),
            state,
            format,
            committed: 0,
            unwritten: Record::default(),
            waiting: VecDeque::new(),
            ready: Vec::new(),
            polls: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            next_deadline: Time::NEVER,
            feeds: BTreeMap::new(),
            feeds_opened: 0,
        };
        service.renew_all_leaders(now);
        service
    }

    /// A request that no honest board waits for gets no response.
    pub fn on_request(&mut self, now: Time, from: NodeId, request: Request, caller: C) {
        match request {
            Request::Get { key, unless } if unless == Some(self.state.table.version_of(&key)) => {
                self.poll(key, Poll { until: now + POLL_TIME, caller, response: None });
            }
            Request::Get { key, .. } => self.read(&key, caller),
            Request::Write { id, key: (map, key), json, expected } => {
                let expected = Vec::from_iter(expected.map(|version| (key.clone(), version)));
                let write = Transaction { map, expected, changes: vec![(key, json)], ttl_ms: None };
                self.write(now, (from, id), write, caller);
            }
            Request::Transact { .. } if self.format == Format::Legacy => {
                self.ready.push((caller, Response::Outdated));
            }
            Request::Transact { id, transaction } => {
                self.write(now, (from, id), transaction, caller)
            }
            Request::Acquire { name, candidate, lease_ms } => {
                self.acquire(now, name, leaders::Leader::new(from, candidate, lease_ms), caller);
            }
            Request::Renew { name, epoch } => self.renew(now, &name, epoch, caller),
            Request::Release { name, candidate } => self.release(&name, candidate, caller),
            Request::Leader { name } => self.tell_leader(&name, caller),
        }
    }

    /// The responses that may leave now. Call it after each other call. Without a lease, they are dropped: another board may
    /// have changed the maps already.
    pub fn take_responses(&mut self, lease_left: Duration) -> Vec<(C, Response)> {
        let responses = std::mem::take(&mut self.ready);
        if lease_left.is_zero() { Vec::new() } else { responses }
    }

    /// When to call [`Service::on_timeout`]. An early call does no harm.
    pub fn next_timeout(&self) -> Time {
        let (began, began_ms) = self.began;
        let expiry = self.state.table.next_expiry().map(|(at_ms, _)| {
            let due_ms = (self.state.clock_ms + CLOCK_COMMIT_MS).min(*at_ms);
            began + Duration::from_millis(due_ms.saturating_sub(began_ms))
        });
        self.next_deadline.min(expiry.unwrap_or(Time::NEVER))
    }

    pub fn on_timeout(&mut self, now: Time) {
        self.expire_keys(now);
        if now < self.next_deadline {
            return;
        }

        self.expire_leaders(now);
        for (key, polls) in std::mem::take(&mut self.polls) {
            for poll in polls {
                if poll.until <= now {
                    self.end_poll(&key, poll);
                } else {
                    self.polls.entry(key.clone()).or_default().push(poll);
                }
            }
        }

        let polls = self.polls.values().flatten().map(|poll| &poll.until);
        self.next_deadline =
            polls.chain(self.deadlines.values()).min().map_or(Time::NEVER, |it| *it);
    }

    pub fn needs_commit(&self) -> bool {
        self.state.version > self.committed
    }

    /// The cost of all entries, and its limit.
    pub fn usage(&self) -> (usize, usize) {
        let limit = if self.format == Format::Log { BYTES_MAX } else { legacy::BYTES_MAX };
        (self.state.table.bytes(), limit)
    }

    /// All changes since the last record. It must be durable before the next one is taken.
    pub fn take_record(&mut self, now: Time, extras: Extras) -> Record {
        self.state.clock_ms = self.clock_ms(now);
        let State { version, clock_ms, table, results } = &self.state;
        let mut record = Record {
            version: *version,
            clock_ms: *clock_ms,
            ..std::mem::take(&mut self.unwritten)
        };

        if extras.all_entries {
            record.changes = table.changes().collect();
        }
        let is_current =
            |old: &Change| old.json.is_some() && old.version == table.version_of(&old.key);
        record.changes.extend(extras.old_changes.into_iter().filter(is_current));
        record.all_results = extras.all_results.then(|| results.clone());
        record
    }

    /// The version of the state, and its files in the [legacy] format.
    pub fn legacy_files(&mut self) -> serde_json::Result<(u64, legacy::Files)> {
        self.unwritten = Record::default();
        Ok((self.state.version, legacy::encode(&self.state)?))
    }

    /// The version of the state, with the changes that are not committed.
    pub fn version(&self) -> u64 {
        self.state.version
    }

    /// The state is durable up to this version, on each board that could take over. Returns the feeds that may have an
    /// update now.
    pub fn on_committed(&mut self, version: u64) -> Vec<FeedId> {
        self.committed = self.committed.max(version);
        while let Some((_, caller, response)) = self.waiting.pop_front_if(|it| it.0 <= version) {
            self.ready.push((caller, response));
        }

        let busy = self.feeds.iter().filter(|(_, feed)| feed.held.is_some() || feed.has_news());
        busy.map(|(id, _)| *id).collect()
    }

    pub fn open_feed(&mut self) -> FeedId {
        self.feeds_opened += 1;
        self.feeds.insert(FeedId(self.feeds_opened), Feed::default());
        FeedId(self.feeds_opened)
    }

    pub fn close_feed(&mut self, id: FeedId) {
        self.feeds.remove(&id);
    }

    /// False: the feed has exceeded a limit, and its stream must end.
    pub fn has_feed(&self, id: FeedId) -> bool {
        self.feeds.contains_key(&id)
    }

    pub fn on_watch_request(&mut self, id: FeedId, request: WatchRequest) {
        if self.feeds.get_mut(&id).is_some_and(|feed| !feed.on_request(request)) {
            self.close_feed(id);
        }
    }

    /// The next update of a feed, if it may leave now. With `is_due`, an idle feed gets an empty one.
    pub fn take_update(
        &mut self,
        id: FeedId,
        is_due: bool,
        lease_left: Duration,
    ) -> Option<Update> {
        let feed = self.feeds.get_mut(&id).filter(|_| !lease_left.is_zero())?;
        if feed.held.is_none() && feed.has_news() {
            feed.held = Some((feed.next_update(&self.state.table), self.state.version));
        }

        if feed.held.is_none() {
            return is_due.then(Update::default);
        }
        feed.held.take_if(|(_, version)| *version <= self.committed).map(|(update, _)| update)
    }

    fn read(&mut self, key: &Key, caller: C) {
        // An absent key does not say when it was removed.
        let found = self.state.table.get(key);
        if (1..=self.committed).contains(&found.version) {
            self.ready.push((caller, Response::Value(found)));
        } else {
            self.respond_after_commit(caller, Response::Value(found));
        }
    }

    fn write(&mut self, now: Time, (from, id): (NodeId, WriteId), write: Transaction, caller: C) {
        let result = match self.state.results.entry(from).or_default().check(id) {
            Arrival::Repeat(result) => return self.respond_after_commit(caller, result),
            Arrival::First if write.is_valid() => self.apply(now, write),
            Arrival::First | Arrival::Late => return,
        };

        self.state.results.entry(from).or_default().insert(id, result.clone());
        self.unwritten.new_results.push((from, id, result.clone()));
        self.respond_after_commit(caller, result);
    }

    fn apply(&mut self, now: Time, write: Transaction) -> Response {
        // A refusal is committed, too. Otherwise a late copy of the request could succeed after a takeover.
        self.state.version += 1;
        let table = &self.state.table;
        let whole = |key: String| (write.map.clone(), key);
        let mut expected = write.expected.into_iter();
        if expected.any(|(key, version)| table.version_of(&whole(key)) != version) {
            return Response::Conflict;
        }

        // Of several changes of one key, the last one counts.
        let changes: BTreeMap<_, _> =
            write.changes.into_iter().map(|(key, json)| (whole(key), json)).collect();
        let freed: usize = changes.keys().map(|key| table.cost_of(key)).sum();
        let values = changes.iter().filter(|(_, json)| json.is_some());
        let needed: usize = values.map(|(key, json)| cost(key, json.as_deref())).sum();
        let (used, limit) = self.usage();
        if needed > freed && used + needed - freed > limit {
            return Response::Full;
        }

        // The clock is rounded down, so one more millisecond keeps a key from expiring early.
        let expires_ms = write.ttl_ms.map_or(0, |ttl| ttl.saturating_add(self.clock_ms(now) + 1));
        changes.into_iter().for_each(|(key, json)| self.set(key, json, expires_ms));
        Response::Done(self.state.version)
    }

    /// Changes a key, under the present version of the state.
    fn set(&mut self, key: Key, json: Option<String>, expires_ms: u64) {
        let change = Change { key, version: self.state.version, json, expires_ms };
        self.state.table.apply(&change);

        self.feeds.retain(|_, feed| feed.on_change(&change.key));
        for poll in self.polls.remove(&change.key).unwrap_or_default() {
            self.end_poll(&change.key, poll);
        }
        self.unwritten.changes.push(change);
    }

    fn expire_keys(&mut self, now: Time) {
        let Some((first_ms, _)) = self.state.table.next_expiry() else { return };
        let clock_ms = self.clock_ms(now);
        if clock_ms < (self.state.clock_ms + CLOCK_COMMIT_MS).min(*first_ms) {
            return;
        }

        (self.state.version, self.state.clock_ms) = (self.state.version + 1, clock_ms);
        for _ in 0..EXPIRIES_MAX {
            let due = self.state.table.next_expiry().filter(|(at_ms, _)| *at_ms <= clock_ms);
            let Some((_, key)) = due else { break };
            self.set(key.clone(), None, 0);
        }
    }

    fn clock_ms(&self, now: Time) -> u64 {
        let (began, began_ms) = self.began;
        began_ms + now.since(began).as_millis() as u64
    }

    fn poll(&mut self, key: Key, poll: Poll<C>) {
        self.next_deadline = self.next_deadline.min(poll.until);
        self.polls.entry(key).or_default().push(poll);
    }

    fn end_poll(&mut self, key: &Key, poll: Poll<C>) {
        match poll.response {
            Some(response) => self.ready.push((poll.caller, response)),
            None => self.read(key, poll.caller),
        }
    }

    fn respond_after_commit(&mut self, caller: C, response: Response) {
        if self.needs_commit() {
            self.waiting.push_back((self.state.version, caller, response));
        } else {
            self.ready.push((caller, response));
        }
    }
}
