//! Observations: everything that enters or leaves a node. Each has the true time, which is the simulator's clock. The
//! clocks of the boards drift from it.
//!
//! The [`Watch`] hashes all observations into the trace hash, which is equal for equal runs in any build and
//! process. It also shows them to the invariants, and to a [`Watcher`] if there is one: the timeline, or the
//! recording for a report. Most observations are probes, so each invariant names the kinds that it needs.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::{NodeId, OpId};
use hedgerow_core::interface::io::{Effect, Input};
use hedgerow_core::interface::journal::{Durable, Record};

use crate::faults::Fault;
use crate::invariant::{self, Invariant};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::service::ServiceEvent;
use crate::stats::{RunStats, StatsCollector};
use crate::time::Nanos;
use crate::trace::Trace;

/// One observation.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// True time, ns.
    pub at: Nanos,
    /// The board; for a fault, the first board that the fault names.
    pub board: BoardIndex,
    /// What happened.
    pub what: SimEvent<'a>,
}

/// What happened at a board.
#[derive(Clone, Copy, Debug)]
pub enum SimEvent<'a> {
    /// A process starts with the content of its journal.
    Boot(Boot<'a>),
    /// A process has ended.
    Gone {
        /// The reason, in a few words.
        how: &'static str,
    },
    /// The board's disk is gone, and its identity with it.
    DiskLost,
    /// An old journal was restored. The identity is the same.
    SetBack,
    /// A process pauses (true) or continues.
    Paused(bool),
    /// The node gets an input that is not a message.
    Input(&'a Input),
    /// The node gets a message: the input and its frame.
    Received(&'a Input, &'a [u8]),
    /// The node's timer fires.
    Fired,
    /// The node returns an effect that is not a message.
    Effect(&'a Effect),
    /// The node sends a message: the effect and its frame.
    Sent(&'a Effect, &'a [u8]),
    /// A record is durable on the disk. The node is notified later.
    Durable(OpId),
    /// A call of the node has ended.
    Called {
        /// Number of effects of this call.
        effects: usize,
        /// Number of effects of this board in the current second of true time.
        in_this_second: u64,
    },
    /// The node changes its belief that it is master, or until when it is.
    Belief(Option<Belief>),
    /// A fault begins (true) or ends.
    Fault(&'a Fault, bool),
    /// Every fault has ended.
    Healed,
    /// Something happened to a service.
    Service(&'a ServiceEvent),
}

#[doc(hidden)]
pub use self::SimEvent as What;

/// What a process starts with.
#[derive(Clone, Copy, Debug)]
pub struct Boot<'a> {
    /// The identity.
    pub node: NodeId,
    /// Number of this process on its board, counted from the board's first start.
    pub life: u32,
    /// The data that survived on the disk.
    pub durable: &'a Durable,
    /// False if no honest member may let this board in.
    pub entitled: bool,
}

/// What a node believes about its own lease as master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Belief {
    /// How often the mesh was recovered by force. Terms begin again each time.
    pub generation: u32,
    /// Its term.
    pub term: u64,
    /// True time at which the node's own clock shows the end of its lease, ns. Until then the node believes
    /// that it is master, even while it is paused. A crash ends the belief.
    pub until: Nanos,
}

/// Kinds of observation, as bits.
pub mod kind {
    /// Starts and ends of processes, pauses, lost disks, restored journals.
    pub const LIFECYCLE: u16 = 1;
    #[doc(hidden)]
    pub use self::LIFECYCLE as LIFE;
    /// Inputs that are not messages.
    pub const INPUT: u16 = 2;
    /// Received messages.
    pub const RECEIVED: u16 = 4;
    /// Effects that are not messages.
    pub const EFFECT: u16 = 8;
    /// Sent messages.
    pub const SENT: u16 = 16;
    /// Fsyncs.
    pub const DURABLE: u16 = 32;
    /// Timers and ends of calls.
    pub const CALL: u16 = 64;
    /// Faults, and the moment when all of them have ended.
    pub const FAULT: u16 = 128;
    /// Beliefs of boards that they are master.
    pub const BELIEF: u16 = 256;
    /// Events of services.
    pub const SERVICE: u16 = 512;
}

impl SimEvent<'_> {
    /// The bit of this observation in [`kind`].
    pub fn kind(&self) -> u16 {
        match self {
            Self::Boot(_)
            | Self::Gone { .. }
            | Self::DiskLost
            | Self::SetBack
            | Self::Paused(_) => kind::LIFECYCLE,
            Self::Input(_) => kind::INPUT,
            Self::Received(..) => kind::RECEIVED,
            Self::Effect(_) => kind::EFFECT,
            Self::Sent(..) => kind::SENT,
            Self::Durable(_) => kind::DURABLE,
            Self::Fired | Self::Called { .. } => kind::CALL,
            Self::Fault(..) | Self::Healed => kind::FAULT,
            Self::Belief(_) => kind::BELIEF,
            Self::Service(_) => kind::SERVICE,
        }
    }

    /// The record that the node asks to write, if this is such an effect.
    pub fn record(&self) -> Option<(OpId, &Record)> {
        match self {
            Self::Effect(Effect::Persist { op, record }) => Some((*op, record)),
            _ => None,
        }
    }
}

/// A rule that was broken by the node, or by the simulator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// True time, ns.
    pub at: Nanos,
    /// The rule.
    pub rule: &'static str,
    /// The board that broke it, if one board did.
    pub board: Option<BoardIndex>,
    /// What happened, in words.
    pub text: String,
}

/// Collects the findings of the invariants.
#[derive(Default, Debug)]
pub struct Findings {
    found: Vec<Finding>,
    /// Rules that a fault of this run may break.
    excused: BTreeSet<&'static str>,
    /// How often each of these rules was broken.
    excused_counts: BTreeMap<&'static str, u64>,
}

impl Findings {
    /// Adds a finding, unless a fault may break its rule. After [`FINDINGS_MAX`] findings, more are dropped,
    /// because they repeat what is known.
    pub fn push(&mut self, finding: Finding) {
        if self.excused.contains(finding.rule) {
            *self.excused_counts.entry(finding.rule).or_default() += 1;
        } else if self.found.len() < FINDINGS_MAX {
            self.found.push(finding);
        }
    }

    /// Allows that these rules are broken from now on.
    pub fn excuse(&mut self, rules: &[&'static str]) {
        self.excused.extend(rules);
    }

    /// True if a rule was broken.
    pub fn any(&self) -> bool {
        !self.found.is_empty()
    }

    /// All findings, earliest first.
    pub fn into_vec(self) -> Vec<Finding> {
        self.found
    }
}

/// Sees a run from beginning to end and cannot change it.
pub trait Watcher {
    /// Called for each observation.
    fn see(&mut self, seen: &Observation<'_>);

    /// Called when `World` itself finds a broken rule. Findings of invariants are in the outcome only.
    fn find(&mut self, finding: &Finding) {
        let _ = finding;
    }

    /// Called when `board` gets the identity `node`.
    fn name(&mut self, board: BoardIndex, node: NodeId) {
        let _ = (board, node);
    }
}

/// Everything that observes one run.
pub struct Watch {
    trace: Trace,
    watcher: Option<Box<dyn Watcher>>,
    invariants: Vec<(u16, Box<dyn Invariant>)>,
    wanted: u16,
    findings: Findings,
    stats: StatsCollector,
}

impl Watch {
    /// All invariants, and a watcher if there is one.
    pub fn new(plan: &Plan, watcher: Option<Box<dyn Watcher>>) -> Self {
        let invariants: Vec<_> = invariant::all(plan)
            .into_iter()
            .map(|invariant| (invariant.wants(), invariant))
            .collect();
        let wanted = invariants.iter().fold(0, |all, (wants, _)| all | wants);
        Self {
            trace: Trace::default(),
            watcher,
            invariants,
            wanted,
            findings: Findings::default(),
            stats: StatsCollector::new(usize::from(plan.boards)),
        }
    }

    /// The watcher alone, for measurements.
    pub fn measuring(plan: &Plan, watcher: Box<dyn Watcher>) -> Self {
        Self { invariants: Vec::new(), wanted: 0, ..Self::new(plan, Some(watcher)) }
    }

    /// Shows one observation to the trace, the invariants and the watcher.
    pub fn see(&mut self, at: Nanos, board: BoardIndex, what: SimEvent<'_>) {
        let seen = Observation { at, board, what };
        self.trace.add(&seen);
        if let Some(watcher) = &mut self.watcher {
            watcher.see(&seen);
        }
        let kind = what.kind();
        self.stats.on(&seen);
        if self.wanted & kind == 0 {
            return;
        }
        for (wants, invariant) in &mut self.invariants {
            if *wants & kind != 0 {
                invariant.on(&seen, &mut self.findings);
            }
        }
    }

    /// Adds a finding of `World` itself.
    pub fn find(&mut self, at: Nanos, rule: &'static str, board: Option<BoardIndex>, text: String) {
        debug_assert!(invariant::means(rule).is_some(), "{rule} has no description");
        let finding = Finding { at, rule, board, text };
        if self.findings.excused.contains(rule) {
            return self.findings.push(finding);
        }
        if let Some(watcher) = &mut self.watcher {
            watcher.find(&finding);
        }
        self.findings.push(finding);
    }

    /// A fault has begun that may break these rules.
    pub fn excuse(&mut self, rules: &[&'static str]) {
        self.findings.excuse(rules);
    }

    /// Tells the watcher which board has this identity.
    pub fn name(&mut self, board: BoardIndex, node: NodeId) {
        if let Some(watcher) = &mut self.watcher {
            watcher.name(board, node);
        }
    }

    /// True as soon as a rule was broken. The run ends then.
    pub fn failed(&self) -> bool {
        self.findings.any()
    }

    /// Ends the run: returns the trace hash, all findings and the counters.
    pub fn finish(mut self, at: Nanos) -> ([u8; 32], Vec<Finding>, RunStats) {
        // After a finding the run stops early, so what must be true at its end is not checked.
        let is_complete = !self.failed();
        for (_, invariant) in self.invariants.iter_mut().filter(|_| is_complete) {
            invariant.finish(at, &mut self.findings);
        }
        let mut stats = self.stats.finish();
        stats.outside = std::mem::take(&mut self.findings.excused_counts);
        (self.trace.finish(), self.findings.into_vec(), stats)
    }
}

/// The highest number of findings that are kept for one run.
pub const FINDINGS_MAX: usize = 20;
