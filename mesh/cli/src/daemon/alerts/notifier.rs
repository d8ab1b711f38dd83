//! The notifier of one target on one board: decides when to send a message, and records the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hedgerow::control::schema::{MeshProblem, Status, ViewState};
use hedgerow_sys::clock::unix_now;

use super::ledger::{Entry, Key, Ledger, Timers};
use super::message::Message;
use super::overview::FAILED;
use super::reports::{self, Reports, SenderState, key};
use crate::base::settings::alerts::Target;

/// A board that has become the sender waits this long for the ledgers of the others.
const SETTLE: Duration = Duration::from_secs(2);
/// A board counts as new for this multiple of `after`. So the board that has reported its failure also reports its
/// return.
const NEW_FOR: u32 = 3;
/// After this many failed attempts, the next board becomes the sender.
const ATTEMPTS_PER_ROUND: u32 = 3;
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Notifier {
    pub(super) target: Target,
    pub(super) ledger: Ledger,
    timers: Timers,
    begun: Instant,
    due: Vec<Key>,
    /// Since when this board has been the sender. The arrival of another board resets this time.
    sends_since: Option<Instant>,
    is_delivering: bool,
    next_try: Instant,
    failures: u32,
    failure: Option<String>,
}

/// The problems of the mesh at one moment.
pub(super) struct Snapshot<'a> {
    status: &'a Status,
    present: BTreeMap<Key, MeshProblem>,
    /// The last reported faults of unreachable boards. Faults of their services are excluded, because the services move
    /// to other boards.
    unconfirmed: BTreeSet<Key>,
}

impl<'a> Snapshot<'a> {
    pub(super) fn new(status: &'a Status, reports: &Reports) -> Self {
        let present = status.problems.iter().flatten().map(|it| {
            let mut it = match reports::is_local(status, it) {
                true => reports::seen_on(&status.name, it.clone()),
                false => it.clone(),
            };
            reports::bound(&mut it);
            (key(&it), it)
        });
        let is_drained = |board: &String| {
            status.notices.iter().any(|it| it.code == "drained" && it.subject == *board)
        };
        let mut last = reports.faults(status, false);
        last.retain(|it| it.board.as_ref() == Some(&it.subject) && !is_drained(&it.subject));
        let unconfirmed = last.iter().map(key).collect();
        Self { status, present: present.collect(), unconfirmed }
    }

    /// Whether a problem that the status does not list may still be there.
    fn is_unknown(&self, key: &Key) -> bool {
        let (code, subject) = key;
        let has_notice = |wanted| {
            self.status.notices.iter().any(|it| it.code == wanted && it.subject == *subject)
        };
        let lacks_master = self.present.keys().any(|(code, _)| code == "no-master");
        let is_of_subject = |instance: &String| {
            instance == subject || instance.rsplit_once('.').is_some_and(|it| it.0 == subject)
        };
        let boards_down =
            self.status.problems.iter().flatten().filter(|it| it.code == "board-down");
        let is_on_dead_board = boards_down.flat_map(|it| &it.instances).any(is_of_subject);
        match &**code {
            _ if !matches!(self.status.view, ViewState::Whole | ViewState::Alone) => true,
            "board-down" => has_notice("suspect"),
            // The status counts the minutes from the start of this board.
            "service-stuck" if has_notice("under-way") => true,
            // Without a master, or with a dead board, the faults of services are part of that entry.
            _ => lacks_master || is_on_dead_board || self.unconfirmed.contains(key),
        }
    }
}

impl Notifier {
    pub(super) fn new(target: Target, ledger: Ledger, now: Instant) -> Self {
        Self {
            target,
            ledger,
            timers: Timers::default(),
            begun: now,
            due: Vec::new(),
            sends_since: None,
            is_delivering: false,
            next_try: now,
            failures: 0,
            failure: None,
        }
    }

    pub(super) fn offer(&self, id: &str, now: Instant) -> SenderState {
        SenderState {
            name: self.target.name(id),
            is_new: now - self.begun < self.target.after * NEW_FOR,
            rounds: self.failures / ATTEMPTS_PER_ROUND,
            failure: self.failure.clone(),
            is_stuck: self.failure.is_some() && !self.due.is_empty(),
            digest: self.ledger.digest(),
        }
    }

    /// Delays the next message, because a board has arrived whose ledger may be newer.
    pub(super) fn settle(&mut self) {
        self.sends_since = None;
    }

    /// Updates the timers of the problems. Every board with the target does that, so that it can take over at once.
    pub(super) fn track(&mut self, id: &str, snapshot: &Snapshot<'_>, now: Instant) {
        let own = (FAILED.to_owned(), self.target.name(id));
        let present = snapshot.present.keys().filter(|key| **key != own).cloned().collect();
        let time = (now, self.target.after);
        self.due = self.timers.due(&self.ledger, &present, |key| snapshot.is_unknown(key), time);
        // The failures of a past outage must not decide who sends the next message.
        if self.due.is_empty() && !self.is_delivering {
            self.failures = 0;
            self.next_try = self.next_try.min(now + self.target.after / 2);
        }
    }

    /// The message to deliver now, and the entries for the ledger afterwards. Call it right after [`Notifier::track`].
    pub(super) fn begin(
        &mut self,
        snapshot: &Snapshot<'_>,
        is_sender: bool,
        now: Instant,
    ) -> Option<(Message, Vec<(Key, Entry)>)> {
        self.sends_since = is_sender.then(|| self.sends_since.unwrap_or(now));
        let is_settled = now - self.sends_since? >= SETTLE;
        if !is_settled || self.is_delivering || now < self.next_try || self.due.is_empty() {
            return None;
        }
        self.is_delivering = true;
        let entries = self.ledger.toggled(self.due.clone(), unix_now());
        let keys =
            |is_wrong| entries.iter().filter(move |it| it.1.is_wrong == is_wrong).map(|it| &it.0);
        let opened: Vec<_> =
            keys(true).filter_map(|key| snapshot.present.get(key).cloned()).collect();
        let resolved: Vec<Key> = keys(false).cloned().collect();
        let open = self.ledger.open_problems().count() + opened.len() - resolved.len();
        let id_input = format!("{} {} {:?}", snapshot.status.mesh, self.ledger.digest(), self.due);
        let id = blake3::hash(id_input.as_bytes()).to_hex()[..16].to_owned();
        Some((Message::new(snapshot.status, id, (opened, resolved), open), entries))
    }

    /// Records the result of a delivery that [`Notifier::begin`] has started.
    pub(super) fn end(
        &mut self,
        entries: Vec<(Key, Entry)>,
        failure: Option<String>,
        now: Instant,
    ) {
        self.is_delivering = false;
        if failure.is_some() {
            self.next_try =
                now + RETRY_MIN.saturating_mul(2_u32.saturating_pow(self.failures)).min(RETRY_MAX);
            self.failures = self.failures.saturating_add(1);
            self.failure = failure;
        } else {
            self.ledger.merge(entries);
            // Problems that begin during this pause are batched into one message.
            (self.next_try, self.failures, self.failure) = (now + self.target.after / 2, 0, None);
        }
    }

    /// The result of a test message.
    pub(super) fn tested(&mut self, failure: Option<String>, now: Instant) {
        if failure.is_none() {
            (self.failures, self.next_try) = (0, now);
        }
        self.failure = failure;
    }
}
