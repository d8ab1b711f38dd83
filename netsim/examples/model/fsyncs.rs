//! A second model: which boards an fsync needs (rule `alone-only-when-unready`).
//!
//! This model assumes what the first model proves: one placement table is committed at a time, and the active has
//! stopped before a takeover. So the master is a list of rows, and a takeover ends the run. There are one active and
//! two replication targets. Writes are numbered, and a target has all writes up to some number. A claim (the active's
//! request to change the row) stays in transit forever. Whatever depends on time in the core may happen at any moment.
//!
//! Rows older than the row on the active's disk are dropped, so changes of the row and restarts have no limit. One
//! write is enough, because no rule treats two writes differently.
//!
//! | rule | core |
//! |---|---|
//! | `needs`, `join`, `promise` | `failover/active/fsyncs.rs` |
//! | `claim` | `failover/claims.rs` |
//! | `decide`, `Event::Take` | `failover/master/claim_decisions.rs` |
//!
//! **Not covered**: `"strict"`, trials, a lost folder, and the replay itself.

use stateright::{Model, Property};

use super::faults::Fault;

/// The rules, with at most one of them left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fsyncs {
    pub(crate) fault: Option<Fault>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    /// The committed rows, starting with the row on the active's disk. Each may reach the active at any later time, or
    /// never.
    rows: [Row; ROWS_MAX],
    /// The index of the newest row.
    chosen: u8,
    /// The claims that were sent for the revision of the newest row. The master ignores all other claims.
    claims: [bool; CLAIMS.len()],
    agent: Agent,
    /// The durable part of the active's journal.
    disk: Journal,
    written: u8,
    /// The last write that an answered fsync covers.
    answered: u8,
    /// The target to which an fsync behind the write has left on a direct link. It survives the agent.
    direct: Option<u8>,
    /// The last write that each target can reproduce.
    held: [u8; 2],
    is_taken_over: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
struct Row {
    /// Counted from the row on the active's disk.
    revision: u8,
    standby: u8,
    is_ready: bool,
    /// Whether the other target is getting its first copy, to replace the standby.
    has_new_target: bool,
}

/// What the agent of the active has in its memory.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
struct Agent {
    journal: Journal,
    receipts: [u8; 2],
    /// The target that fsyncs wait for so that it can become ready, and the last write before the waiting began.
    joining: Option<(u8, u8)>,
    /// Only with a planted fault: the agent has claimed `Unready` for the row that it knows.
    has_given_up: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
struct Journal {
    /// The index of the newest row that the active knows.
    row: u8,
    /// Whether the journal records that a target may become ready: `Vouched` for that row, or `Switching` if the row
    /// has a new target.
    has_promised: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    Ready,
    Unready,
    Filled,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    Write,
    Answer,
    /// An fsync leaves on the direct link to a target.
    SendDirectly(u8),
    AnswerDirectly,
    /// A state or a piece of the log becomes durable on a target.
    Copy(u8),
    Receipt(u8),
    Join,
    /// The board that joins stalls fsyncs.
    Stall,
    Promise,
    Sync,
    Claim(Claim),
    Decide(Claim),
    /// The row changes for another reason. The value is `has_new_target` of the new row.
    Change(bool),
    Learn(u8),
    Restart,
    Take,
}

impl Model for Fsyncs {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        // After a planned move, the first row of an epoch is ready.
        let first = |is_ready| {
            let mut state = State::default();
            state.rows[0].is_ready = is_ready;
            state
        };
        vec![first(false), first(true)]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        if state.is_taken_over {
            return;
        }
        events.extend([Event::Write, Event::Answer, Event::Join, Event::Stall, Event::Promise]);
        events.extend([Event::Sync, Event::Restart, Event::Take]);
        events.extend([0, 1].into_iter().flat_map(|it| [Event::Copy(it), Event::Receipt(it)]));
        events.extend([Event::SendDirectly(0), Event::SendDirectly(1), Event::AnswerDirectly]);
        events.extend(CLAIMS.into_iter().flat_map(|it| [Event::Claim(it), Event::Decide(it)]));
        events.extend([false, true].map(Event::Change));
        events.extend((state.agent.journal.row + 1..=state.chosen).map(Event::Learn));
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        let mut next = *state;
        match event {
            Event::Write => next.written = WRITES_MAX.min(state.written + 1),
            Event::Answer => {
                let needed = (0..2).filter(|target| self.needs(state, *target));
                let receipts = needed.map(|target| state.agent.receipts[usize::from(target)]);
                next.answered = state.answered.max(receipts.min().unwrap_or(state.written));
            }
            Event::SendDirectly(target) => next.direct = Some(self.link_to(state, target)?),
            Event::AnswerDirectly => {
                let target = next.direct.take()?;
                next.answered = state.answered.max(state.held[usize::from(target)]);
            }
            Event::Copy(target) => {
                let held = &mut next.held[usize::from(target)];
                *held = state.written.min(*held + 1);
            }
            Event::Receipt(target) => {
                next.agent.receipts[usize::from(target)] = state.held[usize::from(target)];
            }
            Event::Join => join(&mut next)?,
            Event::Stall => next.agent.joining = None,
            Event::Promise => self.promise(&mut next)?,
            Event::Sync => next.sync(),
            Event::Claim(claim) => self.claim(&mut next, claim)?,
            Event::Decide(claim) => self.decide(&mut next, claim)?,
            Event::Change(has_new_target) => {
                next.choose(Row { has_new_target, ..state.row().raised() })?
            }
            Event::Learn(row) => learn(&mut next, row),
            Event::Restart => next.agent = Agent { journal: state.disk, ..Agent::default() },
            Event::Take => next.is_taken_over = state.row().is_ready,
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no answered fsync is missing after a takeover", |_, s: &State| {
                !s.is_taken_over || s.held[usize::from(s.row().standby)] >= s.answered
            }),
            Property::sometimes("an fsync is answered alone", |_, s: &State| {
                s.held.iter().all(|held| *held < s.answered)
            }),
            Property::sometimes("a filled board takes over with an fsync", |_, s: &State| {
                s.is_taken_over && s.row().standby == 1 && s.answered > 0
            }),
            Property::sometimes("Ready and Unready race for one revision", |_, s: &State| {
                s.claims[Claim::Ready as usize] && s.claims[Claim::Unready as usize]
            }),
        ]
    }
}

impl Fsyncs {
    /// The bounds in words.
    pub(crate) fn describe() -> String {
        format!("1 active, 2 targets, rows under way <= {}, any restarts", ROWS_MAX - 1)
    }

    fn lacks(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// Whether an fsync must wait for `target`. In the core: `fsync_need`.
    fn needs(&self, state: &State, target: u8) -> bool {
        let (row, agent) = (state.known(), &state.agent);
        let has_promised = agent.journal.has_promised;
        let joins = agent.joining.is_some_and(|(node, _)| node == target);
        if target != row.standby {
            return joins || row.has_new_target && has_promised;
        }
        let is_dropped = self.lacks(Fault::AloneWhileReady)
            || self.lacks(Fault::SwitchDropsTheStandby) && row.has_new_target && has_promised
            || agent.has_given_up;
        joins || row.is_ready && !is_dropped || !row.has_new_target && has_promised
    }

    /// The target, if an fsync behind the write may leave on a link to it. In the core: `Ledger::direct_target`.
    fn link_to(&self, state: &State, target: u8) -> Option<u8> {
        let is_alone = !self.needs(state, 1 - target) || self.lacks(Fault::DirectLinkStaysOpen);
        (state.written > state.answered && self.needs(state, target) && is_alone).then_some(target)
    }

    /// Records that the joining board has all writes that were acknowledged without it. In the core: `persist_ready_intent`,
    /// `switch_if_copied`.
    fn promise(&self, next: &mut State) -> Option<()> {
        let (target, before) = next.agent.joining?;
        let has_all = next.agent.receipts[usize::from(target)] >= before;
        next.agent.journal.has_promised |= has_all || self.lacks(Fault::ReadyWithAnyState);
        Some(())
    }

    /// Sends a claim. In the core: `claim_of`. Unlike there, the active may give its standby up at any time, and
    /// repeats `Ready` after a stall.
    fn claim(&self, next: &mut State, claim: Claim) -> Option<()> {
        let (row, journal) = (next.known(), next.agent.journal);
        let is_durable = next.disk == journal || self.lacks(Fault::ClaimsBeforeDurable);
        let is_due = match claim {
            Claim::Ready => journal.has_promised && is_durable && !row.has_new_target,
            Claim::Filled => journal.has_promised && is_durable && row.has_new_target,
            Claim::Unready => true,
        };
        next.agent.has_given_up |= claim == Claim::Unready && self.lacks(Fault::AloneOnceClaimed);
        next.claims[claim as usize] |= row.revision == next.row().revision;
        is_due.then_some(())
    }

    /// The master applies a claim. In the core: `on_claim`.
    fn decide(&self, next: &mut State, claim: Claim) -> Option<()> {
        let row = next.claims[claim as usize].then_some(next.row())?;
        next.choose(match claim {
            Claim::Ready => Row { is_ready: true, ..row.raised() },
            Claim::Unready if self.lacks(Fault::UnreadyKeepsTheRevision) => {
                Row { is_ready: false, ..row }
            }
            Claim::Unready => Row { is_ready: false, ..row.raised() },
            Claim::Filled => Row {
                standby: 1 - row.standby,
                is_ready: true,
                has_new_target: false,
                ..row.raised()
            },
        })
    }
}

/// Makes fsyncs wait for the target that is to become ready. In the core: `begin_joining`.
fn join(next: &mut State) -> Option<()> {
    let target = next.known().candidate()?;
    next.agent.joining.get_or_insert((target, next.written));
    Some(())
}

/// The active receives a newer row. A promise is valid for one row only. In the core: `assign`, `end_joining`.
fn learn(next: &mut State, row: u8) {
    next.agent.journal = Journal { row, has_promised: false };
    next.agent.has_given_up = false;
    let candidate = next.known().candidate();
    next.agent.joining.take_if(|(target, _)| candidate != Some(*target));
}

impl State {
    /// The row of the master.
    fn row(&self) -> Row {
        self.rows[usize::from(self.chosen)]
    }

    /// The row of the active.
    fn known(&self) -> Row {
        self.rows[usize::from(self.agent.journal.row)]
    }

    /// The journal becomes durable, so no agent will know an earlier row again.
    fn sync(&mut self) {
        let (known, passed) = (self.known(), core::mem::take(&mut self.agent.journal.row));
        let kept = &self.rows[usize::from(passed)..=usize::from(self.chosen)];
        let mut rows = [Row::default(); ROWS_MAX];
        for (place, row) in rows.iter_mut().zip(kept) {
            *place = Row { revision: row.revision - known.revision, ..*row };
        }
        (self.rows, self.chosen, self.disk) = (rows, self.chosen - passed, self.agent.journal);
    }

    fn choose(&mut self, row: Row) -> Option<()> {
        if row.revision != self.row().revision {
            self.claims = Default::default();
        }
        self.chosen += 1;
        *self.rows.get_mut(usize::from(self.chosen))? = row;
        Some(())
    }
}

impl Row {
    fn raised(self) -> Self {
        Self { revision: self.revision + 1, ..self }
    }

    /// The target that is to become ready next.
    fn candidate(self) -> Option<u8> {
        self.has_new_target.then_some(1 - self.standby).or((!self.is_ready).then_some(self.standby))
    }
}

/// An event in words. `next` is the state after it.
pub(crate) fn sentence(event: Event, next: &State) -> String {
    let name = |target: u8| TARGETS[usize::from(target)];
    let text = match event {
        Event::Write => format!("the service makes write {}", next.written),
        Event::Answer => format!("a answers an fsync behind write {}", next.answered),
        Event::SendDirectly(it) => format!("an fsync leaves on the direct link to {}", name(it)),
        Event::AnswerDirectly => format!("a receipt on that link answers write {}", next.answered),
        Event::Copy(it) => format!("{} has write {}", name(it), next.held[usize::from(it)]),
        Event::Receipt(it) => format!("the receipt of {} arrives", name(it)),
        Event::Join => "a begins to need the board that is to become ready".to_owned(),
        Event::Stall => "a no longer waits for the board that joins".to_owned(),
        Event::Promise => "a writes down that this board may become ready".to_owned(),
        Event::Sync => "the journal of a is durable".to_owned(),
        Event::Claim(it) => format!("a claims {it:?}"),
        Event::Decide(it) => format!("{it:?} arrives at the master"),
        Event::Change(_) => "the master changes the row".to_owned(),
        Event::Learn(_) => "a learns a newer row".to_owned(),
        Event::Restart => "the agent of a crashes and restarts".to_owned(),
        Event::Take => {
            let standby = next.row().standby;
            let has = if next.held[usize::from(standby)] > 0 { "with" } else { "without" };
            format!("{} takes over, {has} the write", name(standby))
        }
    };
    let Row { standby, is_ready, has_new_target, .. } = next.row();
    let ready = if is_ready { "ready" } else { "not ready" };
    let new_target =
        if has_new_target { format!(", {} is filled", name(1 - standby)) } else { String::new() };
    format!("{text}   [{} is {ready}{new_target}]", name(standby))
}

const CLAIMS: [Claim; 3] = [Claim::Ready, Claim::Unready, Claim::Filled];
const TARGETS: [&str; 2] = ["b", "c"];
const ROWS_MAX: usize = 4;
const WRITES_MAX: u8 = 1;
