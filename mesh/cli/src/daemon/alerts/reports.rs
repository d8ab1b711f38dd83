//! The reports that boards exchange on the topic for alerts, and the choice of the sender.
//!
//! A topic neither stores nor retransmits messages. So a board repeats each change a few times, and publishes its
//! report again when a board comes up. Otherwise nothing is published.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hedgerow::control::schema::{BoardState, MeshProblem, NodeView, Status, ViewState};
use hedgerow_core::base::id::NodeId;
use serde::{Deserialize, Serialize};

use super::ledger::{Entry, Key, WORD_BYTES_MAX};
use super::message::{News, cut};
use crate::base::settings::alerts::TARGETS_MAX;

/// The codes of the problems that only one board may know.
const LOCAL: [&str; 31] = [
    "not-joined",
    "refused",
    "duplicate-key",
    "isolated",
    "unsigned-table",
    "halted",
    "no-relay",
    "gateway",
    "disk",
    "clock",
    "memory",
    "temperature",
    "settings",
    "undeclared",
    "copy-old",
    "follower-behind",
    "follower-unable",
    "not-copied",
    "commits-wait",
    "service-isolated",
    "port-closed",
    "firewall",
    "name-conflict",
    "locked-out",
    "state-folder",
    "state-emptied",
    "state-large",
    "states-dropped",
    "data-damaged",
    "newer-data",
    "local-data",
];
/// The largest size of the faults in a report, as JSON. A whole report must fit into one publication.
const FAULTS_BYTES_MAX: usize = 9 << 10;
const TEXT_BYTES_MAX: usize = 400;
const FAILURE_BYTES_MAX: usize = 200;
const INSTANCES_MAX: usize = 8;
/// The maximum number of boards whose reports one publication requests.
const ASKED_MAX: usize = 32;
/// The maximum number of ledger entries in one publication.
pub(super) const ENTRIES_MAX: usize = 32;
/// The times after a change at which it is published.
const REPEATS: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(10), Duration::from_secs(60)];
/// An isolated board declares no board down. It treats a board as alive only if it has received a message from that
/// board within this time.
const LAST_SEEN_MS_MAX: u64 = 5000;

/// One publication. A board skips kinds that it does not know.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Publication {
    /// The report of its author. The boards in `asks` are asked for their reports.
    Report { report: Report, asks: Vec<NodeId> },
    /// A part of the ledger of a target.
    #[serde(rename = "told")]
    Entries { target: String, entries: Vec<(Key, Entry)> },
    /// These boards should send a test message to the target.
    Test { call: u64, target: String, boards: Vec<NodeId> },
    /// This board should send the news to the target.
    News { target: String, board: NodeId, news: News },
    /// The result of a test message.
    Tested { call: u64, target: String, failure: Option<String> },
}

/// The local faults and the targets of one board.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The incarnation of the board, and a sequence number. Publications may arrive out of order.
    pub(super) stamp: (u64, u64),
    pub(super) faults: Vec<MeshProblem>,
    /// The state of this board as a sender, by the id of the target.
    pub(super) offers: BTreeMap<String, SenderState>,
}

/// The state of one target on one board.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SenderState {
    pub(super) name: String,
    /// The board has just started. A board in a restart loop would never see a problem for long enough.
    pub(super) is_new: bool,
    /// How many rounds of tries have failed since its last success. One more if the board is sick or about to reboot.
    pub(super) rounds: u32,
    /// Why its last try has failed.
    pub(super) failure: Option<String>,
    /// Whether it has failed, and a message is still due.
    pub(super) is_stuck: bool,
    /// The digest of its ledger.
    pub(super) digest: String,
}

/// The newest report of each board, including this board. Empty reports are kept until a restart, so that their stamps
/// can reject older reports.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Reports(pub(super) BTreeMap<NodeId, Report>);

/// When this board publishes its report, and whom it asks.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    times: BTreeSet<Instant>,
    pub(super) asks: BTreeSet<NodeId>,
}

impl Report {
    pub(super) fn is_empty(&self) -> bool {
        self.faults.is_empty() && self.offers.is_empty()
    }

    /// Whether the reports differ in more than the numbers in their texts.
    pub(super) fn differs(&self, other: &Self) -> bool {
        self.offers != other.offers || !self.faults.iter().map(key).eq(other.faults.iter().map(key))
    }

    /// Truncates the report to all limits, and removes control characters.
    pub(super) fn bounded(mut self) -> Self {
        let mut bytes = 0;
        self.faults.iter_mut().for_each(bound);
        self.faults.retain(|it| {
            bytes += serde_json::to_vec(it).map_or(0, |json| json.len());
            bytes <= FAULTS_BYTES_MAX
        });
        let offers = self.offers.into_iter().take(TARGETS_MAX).map(|(id, mut offer)| {
            offer.name = cut(&offer.name, WORD_BYTES_MAX);
            offer.failure = offer.failure.as_deref().map(failure);
            (cut(&id, WORD_BYTES_MAX), offer)
        });
        Self { offers: offers.collect(), ..self }
    }
}

impl Reports {
    /// The boards that have a target, in the order in which they send. Those that do not answer are last.
    pub(super) fn senders<'a>(
        &'a self,
        status: &'a Status,
        target: &str,
    ) -> Vec<(&'a NodeView, &'a SenderState)> {
        let offer = |it: &'a NodeView| Some((it, self.0.get(&it.node)?.offers.get(target)?));
        let mut all: Vec<_> = members(status).filter_map(offer).collect();
        all.sort_by_key(|(it, offer)| (!is_alive(status, it), offer.rounds, offer.is_new, it.node));
        all
    }

    /// The ids of the targets of all members.
    pub(super) fn targets(&self, status: &Status) -> BTreeSet<&str> {
        let reports = members(status).filter_map(|it| self.0.get(&it.node));
        reports.flat_map(|it| it.offers.keys().map(String::as_str)).collect()
    }

    /// The faults of the other boards: of those that answer, or of those that do not.
    pub(super) fn faults(&self, status: &Status, of_alive: bool) -> Vec<MeshProblem> {
        let others = members(status).filter(|it| !it.me && is_alive(status, it) == of_alive);
        let of = |board: &NodeView| {
            let faults = self.0.get(&board.node).map_or(&[][..], |it| &it.faults);
            faults.iter().map(|it| seen_on(&board.name, it.clone())).collect::<Vec<_>>()
        };
        others.flat_map(of).collect()
    }
}

impl Schedule {
    pub(super) fn next(&self) -> Option<Instant> {
        self.times.first().copied()
    }

    pub(super) fn repeat(&mut self, now: Instant) {
        self.times = REPEATS.iter().map(|wait| now + *wait).collect();
    }

    /// Schedules one more publication soon. Requests of several boards share that publication.
    pub(super) fn once(&mut self, now: Instant) {
        let at = now + REPEATS[1] / 4;
        if self.next().is_none_or(|next| next > at) {
            self.times.insert(at);
        }
    }

    /// If a publication is due: the boards to ask in it.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Vec<NodeId>> {
        self.next().filter(|next| *next <= now)?;
        self.times.retain(|at| *at > now);
        let asks = self.asks.iter().take(ASKED_MAX).copied().collect();
        if self.times.is_empty() {
            self.asks.clear();
        }
        Some(asks)
    }
}

pub(super) fn key(problem: &MeshProblem) -> Key {
    (problem.code.clone(), problem.subject.clone())
}

pub(super) fn failure(text: &str) -> String {
    cut(text, FAILURE_BYTES_MAX)
}

pub(super) fn members(status: &Status) -> impl Iterator<Item = &NodeView> {
    status.nodes.iter().filter(|it| it.board_state() != BoardState::Left)
}

/// Whether `board` is known to be alive.
pub(super) fn is_alive(status: &Status, board: &NodeView) -> bool {
    match status.view {
        _ if board.me => true,
        ViewState::Whole => matches!(board.board_state(), BoardState::Up | BoardState::Suspect),
        _ => {
            board.board_state() == BoardState::Up
                && board.seen_ms.is_some_and(|ms| ms < LAST_SEEN_MS_MAX)
        }
    }
}

/// Whether this board has found the problem, and the others may not know it.
pub(super) fn is_local(status: &Status, problem: &MeshProblem) -> bool {
    let runs_everywhere =
        || status.workloads.iter().any(|it| it.is_everywhere() && it.service() == problem.subject);
    let lacks_lease = || {
        status.workloads.iter().any(|it| it.lease_ms == Some(0) && it.service() == problem.subject)
    };
    problem.board.is_none()
        && (LOCAL.contains(&&*problem.code)
            || problem.code == "service-stuck" && lacks_lease()
            || problem.code == "service-failing" && runs_everywhere())
}

/// A local problem as it is shown elsewhere, where "this board" would mean another one.
pub(super) fn seen_on(board: &str, mut problem: MeshProblem) -> MeshProblem {
    let board = cut(board, WORD_BYTES_MAX);
    if problem.subject != board {
        problem.text = format!("on {board}: {}", problem.text);
    }
    problem.board = Some(board);
    problem
}

/// Cuts all texts of a problem.
pub(super) fn bound(problem: &mut MeshProblem) {
    problem.instances.truncate(INSTANCES_MAX);
    let words = [&mut problem.code, &mut problem.subject].into_iter().chain(&mut problem.instances);
    words.for_each(|word| *word = cut(word, WORD_BYTES_MAX));
    for text in [&mut problem.text, &mut problem.next] {
        *text = cut(text, TEXT_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::wire::gossip::PUBLICATION_BYTES_MAX;

    use super::*;

    #[test]
    fn the_largest_report_fits_a_publication() {
        let long = "x".repeat(9999);
        let offer = SenderState {
            name: long.clone(),
            failure: Some(long.clone()),
            ..SenderState::default()
        };
        let report = Report {
            stamp: (u64::MAX, u64::MAX),
            faults: vec![MeshProblem::new("disk", "pi", long); 500],
            offers: (0..99).map(|id| (format!("{id:12}"), offer.clone())).collect(),
        };
        let asks = vec![Keypair::from_seed(&[1; 32]).public(); ASKED_MAX];
        let publication = Publication::Report { report: report.bounded(), asks };
        assert!(serde_json::to_vec(&publication).unwrap().len() <= PUBLICATION_BYTES_MAX);
    }

    #[test]
    fn the_topic_is_silent_after_the_repeats() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        schedule.repeat(now);
        let due =
            (0..999).filter_map(|second| schedule.take_due(now + Duration::from_secs(second)));
        assert_eq!(due.count(), REPEATS.len());
    }
}
