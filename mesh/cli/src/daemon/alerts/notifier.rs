//! The notifier of one target on one board: decides when to send a message, and records the result.
//!
//! A board that reaches no other board may have lost its own network. When the network returns, the target answers
//! earlier than the mesh does, and would get a false alarm. So each attempt of such a board has three steps: it probes
//! the path to the target, waits while the node dials its peers, and only then writes the message.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hedgerow::control::schema::{BoardState, MeshProblem, Status, ViewState};
use hedgerow_core::interface::findings::BoardFinding;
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
/// How long a board that is alone waits for its peers if the target has answered at once.
const SEARCH_SHORT: Duration = Duration::from_secs(5);
/// How long it waits if its network may just have returned. The node repeats a dial within 10 s.
const SEARCH_LONG: Duration = Duration::from_secs(20);
/// A probe that takes this long has lost a packet.
const PROBE_SLOW: Duration = Duration::from_secs(1);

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
    /// Whether this board reached no other board at the last poll.
    is_alone: bool,
    /// Until when this board waits for its peers. None: the next attempt needs a probe.
    search_ends: Option<Instant>,
    /// Whether this board is sick or about to reboot.
    is_unfit: bool,
}

/// What the task must start.
#[derive(Debug)]
pub(super) enum Attempt {
    /// A probe of the path to the target. Its result goes to [`Notifier::probed`].
    Probe,
    /// A delivery. Its result and the entries for the ledger go to [`Notifier::end`].
    Deliver(Box<Message>, Vec<(Key, Entry)>),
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

    fn has_problem(&self, code: &str, subject: &str) -> bool {
        self.present.keys().any(|it| it.0 == code && it.1 == subject)
    }

    fn has_notice(&self, code: &str, subject: &str) -> bool {
        self.status.notices.iter().any(|it| it.code == code && it.subject == subject)
    }

    fn is_isolated(&self) -> bool {
        self.status.problems.iter().flatten().any(|it| it.code == "isolated" && it.board.is_none())
    }

    /// Whether this board misses other boards, and reaches none.
    fn is_alone(&self) -> bool {
        let has = |state| self.status.nodes.iter().any(|it| !it.me && it.board_state() == state);
        self.is_isolated()
            || !has(BoardState::Up) && (has(BoardState::Down) || has(BoardState::Suspect))
    }

    /// Whether this board should leave the sending to another one. Commands and certificates are read from its disk.
    fn is_unfit(&self) -> bool {
        [&self.status.name, &self.status.node.short()].into_iter().any(|me| {
            self.has_problem("board-sick", me) || self.has_notice(BoardFinding::REBOOTING, me)
        })
    }

    /// Whether a problem that the status does not list may still be there.
    fn is_unknown(&self, key: &Key) -> bool {
        let (code, subject) = key;
        let has_notice = |wanted| self.has_notice(wanted, subject);
        let entries = || self.status.problems.iter().flatten().chain(&self.status.notices);
        let lacks_master = entries().any(|it| it.code == "no-master");
        let is_of_subject = |instance: &String| {
            instance == subject || instance.rsplit_once('.').is_some_and(|it| it.0 == subject)
        };
        let boards_down =
            entries().filter(|it| it.code == "board-down" || it.code == BoardFinding::REBOOTING);
        let is_on_dead_board = boards_down.flat_map(|it| &it.instances).any(is_of_subject);
        match &**code {
            _ if !matches!(self.status.view, ViewState::Whole | ViewState::Alone) => true,
            _ if self.is_isolated() => true,
            "board-down" => has_notice("suspect") || has_notice(BoardFinding::REBOOTING),
            // A card that fails again and again is one problem.
            "board-sick" => has_notice("board-recovering"),
            // The worse finding replaces the warning in the status.
            "disk-failing" => {
                self.has_problem("board-sick", subject) || has_notice("board-recovering")
            }
            // It is only a notice while a board is down.
            "no-capacity" if self.status.down > 0 && has_notice("no-capacity") => true,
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
            is_alone: false,
            search_ends: None,
            is_unfit: false,
        }
    }

    pub(super) fn offer(&self, id: &str, now: Instant) -> SenderState {
        SenderState {
            name: self.target.name(id),
            is_new: now - self.begun < self.target.after * NEW_FOR,
            // Older boards rank the senders by this number, too. So all boards agree on who sends.
            rounds: self.failures / ATTEMPTS_PER_ROUND + u32::from(self.is_unfit),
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
        let was_alone = std::mem::replace(&mut self.is_alone, snapshot.is_alone());
        self.is_unfit = snapshot.is_unfit();
        if was_alone && !self.is_alone && self.failure.is_some() {
            // The network of this board explains the failure.
            (self.next_try, self.failures, self.failure) = (now, 0, None);
        }
        if !self.is_alone || self.due.is_empty() {
            self.search_ends = None;
        }
        // The failures of a past outage must not decide who sends the next message.
        if self.due.is_empty() && !self.is_delivering {
            self.failures = 0;
            self.next_try = self.next_try.min(now + self.target.after / 2);
        }
    }

    /// The attempt to start now. Call it right after [`Notifier::track`].
    pub(super) fn begin(
        &mut self,
        snapshot: &Snapshot<'_>,
        is_sender: bool,
        now: Instant,
    ) -> Option<Attempt> {
        // The mesh reports a clone. The clone shares no ledger, so nobody would report the end of its own message.
        let is_sender = is_sender && !snapshot.present.keys().any(|(code, _)| code == "is-clone");
        self.sends_since = is_sender.then(|| self.sends_since.unwrap_or(now));
        let is_settled = now - self.sends_since? >= SETTLE;
        if !is_settled || self.is_delivering || now < self.next_try || self.due.is_empty() {
            return None;
        }
        if self.search_ends.is_some_and(|end| now < end) {
            return None;
        }
        self.is_delivering = true;
        if self.is_alone && self.search_ends.take().is_none() {
            return Some(Attempt::Probe);
        }
        let entries = self.ledger.toggled(self.due.clone(), unix_now());
        let keys =
            |is_wrong| entries.iter().filter(move |it| it.1.is_wrong == is_wrong).map(|it| &it.0);
        let opened: Vec<_> =
            keys(true).filter_map(|key| snapshot.present.get(key).cloned()).collect();
        let resolved: Vec<Key> = keys(false).cloned().collect();
        let open = self.ledger.open_problems().count() + opened.len() - resolved.len();
        let id_input = format!("{} {} {:?}", snapshot.status.mesh, self.ledger.digest(), self.due);
        let id = blake3::hash(id_input.as_bytes()).to_hex()[..16].to_owned();
        let message = Message::new(snapshot.status, id, (opened, resolved), open);
        Some(Attempt::Deliver(Box::new(message), entries))
    }

    /// Records the result of a probe that [`Notifier::begin`] has started at `began`.
    pub(super) fn probed(&mut self, began: Instant, failure: Option<String>, now: Instant) {
        self.is_delivering = false;
        if !self.is_alone {
            return;
        }
        if failure.is_some() {
            return self.end(Vec::new(), failure, now);
        }
        let was_away = self.failure.is_some() || now - began >= PROBE_SLOW;
        self.search_ends = Some(now + if was_away { SEARCH_LONG } else { SEARCH_SHORT });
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
