//! Counters of a run: what its masters did, and which rare states it reached.
//!
//! A campaign fails if none of its runs reaches one of the coverage [`MARKS`], or if no board reports one of the
//! events. Such a campaign has not tested that part of the protocol.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::service::order::Instance;

use crate::event_names;
use crate::invariant::lineage::{Lineage, Written};
use crate::observe::{Observation, SimEvent};
use crate::queue::BoardIndex;
use crate::service::ServiceEvent;
use crate::time::{Nanos, Seconds};

/// The names of these types in earlier releases.
#[doc(hidden)]
pub use self::{CampaignStats as Reigns, RunStats as Deeds};

/// Coverage marks, which are rare situations: one voter became three; a voter was replaced; another board than the last
/// master was elected; a master stepped down; a joint placement table (with old and new voters) was completed by
/// another master than the one that made it; a service was taken over; a service was moved.
pub const MARKS: [&str; 7] = [
    "grew-to-three",
    "voter-replaced",
    "master-changed",
    "stepped-down",
    RECOVERED,
    TAKEN_OVER,
    MOVED,
];
const TAKEN_OVER: &str = "service-taken-over";
const MOVED: &str = "service-moved";
const RECOVERED: &str = "joint-table-recovered-by-another-master";

/// The counters of one run.
#[derive(Clone, Default, Debug)]
pub struct RunStats {
    /// How often another board than the last master was elected.
    pub masters: u64,
    /// Completed changes of the voters.
    pub voters: u64,
    /// Versions of the table that were committed.
    pub chosen: u64,
    /// Boards that started again.
    pub restarts: u64,
    /// Standbys that were replaced without a new epoch.
    pub standbys: u64,
    /// The [`MARKS`] that the run reached.
    pub marks: BTreeSet<&'static str>,
    /// The events that boards reported.
    pub events: BTreeSet<&'static str>,
    /// Rules that were broken after a fault that is allowed to break them, and how often.
    pub outside: BTreeMap<&'static str, u64>,
    /// Time after the faults until all boards named one master.
    pub master_after: Option<Nanos>,
    /// Time after the faults until there were three living voters.
    pub voters_after: Option<Nanos>,
    /// True if the quorum was lost: no master could be elected at the end, because too many voters were gone forever.
    pub bereft: bool,
    /// Containers that started.
    pub starts: u64,
    /// How often a service got a new epoch on another board because the active was unreachable or had lost its state.
    pub takeovers: u64,
    /// How often a service got a new epoch on another board because the active gave the old one up.
    pub moves: u64,
    /// Commits that were acknowledged to a client.
    pub commits: u64,
    /// Time from the end of a container to the first instruction after its takeover, ns.
    pub gaps: Vec<Nanos>,
    /// Services that no board could start at the end.
    pub orphans: u64,
    /// Time after the faults until all services ran.
    pub serving_after: Option<Nanos>,
    /// Time after the faults until all services had standbys.
    pub protected_after: Option<Nanos>,
}

impl RunStats {
    pub(crate) fn set_election_results(
        &mut self,
        master: Option<Nanos>,
        voters: Option<Nanos>,
        no_quorum: bool,
    ) {
        (self.master_after, self.voters_after, self.bereft) = (master, voters, no_quorum);
    }

    pub(crate) fn set_service_results(
        &mut self,
        serving: Option<Nanos>,
        protected: Option<Nanos>,
        orphans: u64,
    ) {
        (self.serving_after, self.protected_after) = (serving, protected);
        self.orphans = orphans;
    }
}

/// Collects the counters during a run.
pub(crate) struct StatsCollector {
    stats: RunStats,
    lineage: Lineage,
    /// The board that was elected last, and its term.
    newest: Option<(BoardIndex, u64)>,
    /// True if there were three voters at some time.
    grown: bool,
    /// For each instance: the newest epoch that was used, its board, and since when nothing runs.
    epochs: BTreeMap<Instance, (u64, BoardIndex, Option<Nanos>)>,
    /// Epochs that were given up.
    released: BTreeSet<(Instance, u64)>,
}

impl StatsCollector {
    pub(crate) fn new(boards: usize) -> Self {
        let lineage = Lineage::new(boards);
        Self {
            stats: RunStats::default(),
            lineage,
            newest: None,
            grown: false,
            epochs: BTreeMap::new(),
            released: BTreeSet::new(),
        }
    }

    pub(crate) fn finish(self) -> RunStats {
        self.stats
    }

    pub(crate) fn on(&mut self, seen: &Observation<'_>) {
        match seen.what {
            SimEvent::Belief(Some(belief)) => self.on_elected(seen.board, belief.term),
            SimEvent::Effect(Effect::Event(event)) => self.event(event),
            SimEvent::Service(event) => self.service(seen.at, seen.board, event),
            SimEvent::Effect(Effect::Persist {
                record: Record::Released { instance, epoch, .. },
                ..
            }) => {
                self.released.insert((instance.clone(), epoch.0));
            }
            SimEvent::Boot(_) | SimEvent::DiskLost | SimEvent::Effect(Effect::Persist { .. }) => {
                if let SimEvent::Boot(boot) = seen.what {
                    self.stats.restarts += u64::from(boot.life > 1);
                }
                if let Written::New(version) = self.lineage.on(seen) {
                    self.on_new_table(version);
                }
            }
            _ => {}
        }
    }

    fn on_elected(&mut self, board: BoardIndex, term: u64) {
        let Some((before, known)) = self.newest else {
            self.newest = Some((board, term));
            return;
        };
        if term > known {
            self.newest = Some((board, term));
            if before != board {
                self.stats.masters += 1;
                self.stats.marks.insert("master-changed");
            }
        }
    }

    fn service(&mut self, at: Nanos, board: BoardIndex, event: &ServiceEvent) {
        match event {
            ServiceEvent::Begins { instance, epoch, .. } => {
                self.stats.starts += 1;
                let before = self.epochs.insert(instance.clone(), (*epoch, board, None));
                let Some((former, _, ended)) = before.filter(|(_, on, _)| *on != board) else {
                    return;
                };
                if self.released.contains(&(instance.clone(), former)) {
                    self.stats.moves += 1;
                    self.stats.marks.insert(MOVED);
                } else {
                    self.stats.takeovers += 1;
                    self.stats.marks.insert(TAKEN_OVER);
                    self.stats.gaps.extend(ended.map(|ended| at - ended));
                }
            }
            ServiceEvent::Ends { instance, .. } | ServiceEvent::Sleeps { instance, .. } => {
                let newest = self.epochs.get_mut(instance);
                if let Some((.., ended)) = newest.filter(|(_, on, _)| *on == board) {
                    ended.get_or_insert(at);
                }
            }
            ServiceEvent::Wakes { instance, .. } => {
                let newest = self.epochs.get_mut(instance);
                if let Some((.., ended)) = newest.filter(|(_, on, _)| *on == board) {
                    *ended = None;
                }
            }
            ServiceEvent::Acknowledged { .. } | ServiceEvent::Synced { .. } => {
                self.stats.commits += 1
            }
            ServiceEvent::Kept { .. }
            | ServiceEvent::Dropped { .. }
            | ServiceEvent::Read { .. }
            | ServiceEvent::Spoilt { .. }
            | ServiceEvent::Opened(_)
            | ServiceEvent::StateLost
            | ServiceEvent::Isolated { .. }
            | ServiceEvent::Answered { .. }
            | ServiceEvent::Works { .. }
            | ServiceEvent::Connected { .. }
            | ServiceEvent::Anew { .. }
            | ServiceEvent::Logged { .. }
            | ServiceEvent::Forgiven { .. } => {}
        }
    }

    fn event(&mut self, event: &Event) {
        self.stats.events.insert(event_names::name(event));
        match event {
            Event::SteppedDown { .. } => {
                self.stats.marks.insert("stepped-down");
            }
            Event::TableChosen { voters, .. } => {
                self.stats.chosen += 1;
                if *voters == 3 {
                    self.grown = true;
                    self.stats.marks.insert("grew-to-three");
                }
            }
            Event::VotersChanged { .. } => {
                self.stats.voters += 1;
                if self.grown {
                    self.stats.marks.insert("voter-replaced");
                }
            }
            _ => {}
        }
    }

    /// A new table was written. It may replace standbys, or complete a joint table that another board began.
    fn on_new_table(&mut self, version: hedgerow_core::state::table::Version) {
        let Some(entry) = self.lineage.get(version) else { return };
        let Some(joint) = entry.from.and_then(|from| self.lineage.get(from)) else { return };
        let replaced = entry.table.rows.iter().filter(|row| {
            let before = joint.table.row(&row.instance());
            before.is_some_and(|before| {
                let is_replaced = before.standby.is_some() && before.standby != row.standby;
                is_replaced && before.epoch == row.epoch && row.standby.is_some()
            })
        });
        self.stats.standbys += replaced.count() as u64;
        if entry.table.incoming.is_some() || joint.table.incoming.is_none() {
            return;
        }
        // Search the version that made the table joint. Later versions only copied the joint table into new terms.
        let mut first = joint;
        while let Some(before) = first.from.and_then(|from| self.lineage.get(from))
            && before.table.incoming == joint.table.incoming
        {
            first = before;
        }
        if first.by != entry.by {
            self.stats.marks.insert(RECOVERED);
        }
    }
}

/// One line about rules that were broken where a fault may break them. `None` if none was.
pub fn outside(outside: &BTreeMap<&'static str, u64>) -> Option<String> {
    let all = outside.iter().map(|(rule, count)| format!("{rule} {count}"));
    let all = all.collect::<Vec<_>>().join(", ");
    (!all.is_empty()).then(|| format!("broken within the envelope of a fault: {all}"))
}

/// The counters of all runs of a campaign.
#[derive(Clone, Default, Debug)]
pub struct CampaignStats {
    restarts: u64,
    standbys: u64,
    masters: u64,
    voters: u64,
    chosen: u64,
    /// For each mark, the number of runs that reached it.
    marks: BTreeMap<&'static str, u64>,
    /// For each event, the number of runs in which a board reported it.
    events: BTreeMap<&'static str, u64>,
    /// For each rule, how often it was broken where a fault may break it.
    outside: BTreeMap<&'static str, u64>,
    /// Number of runs that lost their quorum.
    quorum_losses: u64,
    starts: u64,
    takeovers: u64,
    moves: u64,
    commits: u64,
    gaps: Vec<Nanos>,
    orphans: u64,
    slowest_serving: Option<(Nanos, u64)>,
    slowest_protected: Option<(Nanos, u64)>,
    /// The longest time until there was a master, and three voters, with the seeds of these runs.
    slowest_master: Option<(Nanos, u64)>,
    slowest_voters: Option<(Nanos, u64)>,
}

impl CampaignStats {
    /// Adds one run.
    pub(crate) fn add(&mut self, seed: u64, stats: &RunStats) {
        self.restarts += stats.restarts;
        self.standbys += stats.standbys;
        self.masters += stats.masters;
        self.voters += stats.voters;
        self.chosen += stats.chosen;
        self.quorum_losses += u64::from(stats.bereft);
        self.starts += stats.starts;
        self.takeovers += stats.takeovers;
        self.moves += stats.moves;
        self.commits += stats.commits;
        self.orphans += stats.orphans;
        self.gaps.extend(&stats.gaps);
        for mark in &stats.marks {
            *self.marks.entry(mark).or_default() += 1;
        }
        for event in &stats.events {
            *self.events.entry(event).or_default() += 1;
        }
        for (rule, count) in &stats.outside {
            *self.outside.entry(rule).or_default() += count;
        }
        let slower = |old: Option<_>, new: Option<Nanos>| old.max(new.map(|after| (after, seed)));
        self.slowest_master = slower(self.slowest_master, stats.master_after);
        self.slowest_voters = slower(self.slowest_voters, stats.voters_after);
        self.slowest_serving = slower(self.slowest_serving, stats.serving_after);
        self.slowest_protected = slower(self.slowest_protected, stats.protected_after);
    }

    /// Marks that no run reached, and events that no board reported.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let marks = MARKS.into_iter().filter(|mark| !self.marks.contains_key(mark));
        let expected =
            event_names::EVENTS.iter().filter(|event| !event_names::IN_SCENARIOS.contains(event));
        let events = expected.copied().filter(|event| !self.events.contains_key(event));
        marks.chain(events).collect()
    }

    /// The counters as lines of text.
    pub(crate) fn lines(&self, runs: u64) -> Vec<String> {
        let mean = |count: u64| count as f64 / runs.max(1) as f64;
        let mut lines = vec![format!(
            "per run {:.2} master changes, {:.2} voter changes, {:.1} chosen tables; {} runs lost the majority of the voters for ever",
            mean(self.masters),
            mean(self.voters),
            mean(self.chosen),
            self.quorum_losses
        )];
        lines.push(format!(
            "per run {:.2} restarts of boards, {:.2} service starts, {:.2} takeovers, {:.2} moves, {:.2} standbys replaced, {:.1} acknowledged commits; {} services could not be started anywhere",
            mean(self.restarts),
            mean(self.starts),
            mean(self.takeovers),
            mean(self.moves),
            mean(self.standbys),
            mean(self.commits),
            self.orphans
        ));
        let mut gaps = self.gaps.clone();
        gaps.sort_unstable();
        let at = |permille: usize| gaps.get((gaps.len() * permille / 1000).min(gaps.len() - 1));
        if !gaps.is_empty()
            && let (Some(median), Some(most)) = (at(500), at(990))
        {
            let (median, most) = (Seconds(*median), Seconds(*most));
            lines.push(format!(
                "from the end of a container to its takeover: median {median} s, 99 % {most} s"
            ));
        }
        let reached = |mark: &&str| format!("{mark} {}", self.marks.get(*mark).unwrap_or(&0));
        let reached: Vec<String> = MARKS.iter().map(reached).collect();
        lines.push(format!("runs that reached: {}", reached.join(", ")));
        let counts = self.events.iter().map(|(event, runs)| format!("{event} {runs}"));
        lines.extend(outside(&self.outside));
        lines.push(format!(
            "runs in which boards reported an event: {}",
            counts.collect::<Vec<_>>().join(", ")
        ));
        let slowest = [
            ("one master that all boards name", self.slowest_master),
            ("three living voters", self.slowest_voters),
            ("all services running", self.slowest_serving),
            ("all services with a standby", self.slowest_protected),
        ];
        for (what, slowest) in slowest {
            if let Some((after, seed)) = slowest {
                let after = Seconds(after);
                lines.push(format!("slowest run: {what} {after} s after the faults (seed {seed})"));
            }
        }
        lines
    }
}
