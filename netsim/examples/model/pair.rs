//! A model of two boards whose only vote moves there and back (rule `vote-moves-first`, in `authority/partner.rs`).
//!
//! Either board may lose power at any step, any number of times. The last table and the last `Handover` that a board
//! has sent may arrive at any later time, or never. A lease lasts one tick. Votes and the tables of a follower are
//! durable at once; the run `election` covers their delays.

use stateright::{Model, Property};

use crate::faults::Fault;

const TERMS_MAX: u8 = 5;
/// The stage at which the vote is back at the first board.
const LAST_STAGE: u8 = 4;

pub(crate) struct Pair {
    pub(crate) fault: Option<Fault>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Board {
    term: u8,
    table: Table,
    disk: Table,
    is_master: bool,
    /// As master: the newest table that is chosen in this term.
    chosen: Option<Table>,
    has_lease: bool,
    /// A service may still run on a lease that this board has granted.
    has_granted: bool,
    is_bound: bool,
    inherits: bool,
    sent: Option<Table>,
    handover: Option<Table>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Table {
    term: u8,
    /// 0: the first board votes. 1: both do. 2: the second one does. And so on.
    stage: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    WinsElection,
    Writes,
    Sends,
    Receives,
    Commits,
    Renews,
    ChangesVoters,
    HandsOver,
    Succeeds,
    LosesPower,
    Waits,
}

impl Table {
    fn is_joint(self) -> bool {
        self.stage % 2 == 1
    }

    /// The board that has the vote, or is giving it away.
    fn voter(self) -> usize {
        usize::from(self.stage / 2 % 2)
    }

    fn elects(self, board: usize, other: Self) -> bool {
        if self.is_joint() { other <= self } else { self.voter() == board }
    }
}

impl Board {
    fn follow(&mut self, term: u8) {
        (self.term, self.is_master, self.chosen, self.has_lease) = (term, false, None, false);
    }

    fn lead(&mut self, term: u8) {
        (self.term, self.table.term, self.is_master) = (term, term, true);
    }
}

impl Pair {
    pub(crate) fn describe() -> String {
        format!("2 boards, the vote moves twice, terms <= {TERMS_MAX}, any power cuts")
    }

    fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// None if board `at` cannot take this step now.
    fn step(&self, step: Step, at: usize, me: &mut Board, other: &mut Board) -> Option<()> {
        let is_alone = !me.table.is_joint() && me.table.voter() == at;
        let is_giving = me.table.is_joint() && me.table.voter() == at;
        let is_settled = me.chosen == Some(me.table) && me.has_lease;
        match step {
            Step::WinsElection
                if !me.is_master && !me.is_bound && me.table.elects(at, other.table) =>
            {
                let term = 1 + if is_alone { me.term } else { me.term.max(other.term) };
                (term <= TERMS_MAX && (is_alone || !other.is_bound)).then(|| me.lead(term))?;
                if !is_alone {
                    other.follow(term);
                }
            }
            Step::Writes => me.disk = me.table,
            Step::Sends if me.is_master => {
                let may = !is_alone || me.disk == me.table || self.has(Fault::PartnerStoresFirst);
                me.sent = Some(may.then_some(me.table)?);
            }
            Step::Receives => {
                let table = other.sent.filter(|it| it.term >= me.term && *it > me.table)?;
                me.follow(table.term);
                (me.table, me.disk, me.is_bound) = (table, table, true);
            }
            Step::Commits
                if me.is_master && me.disk == me.table && (is_alone || other.disk == me.table) =>
            {
                me.chosen = Some(me.table);
            }
            Step::Renews if me.chosen.is_some() && (is_alone || other.term == me.term) => {
                (me.has_lease, me.has_granted, me.is_bound) = (true, true, true);
                other.is_bound |= !is_alone;
            }
            Step::ChangesVoters if is_settled && me.table.stage < LAST_STAGE => {
                let may_end = !is_giving || self.has(Fault::GiverEndsTheMove);
                (if is_alone { !me.inherits } else { may_end }).then(|| me.table.stage += 1)?;
            }
            Step::HandsOver if is_settled && is_giving && me.term < TERMS_MAX => {
                me.follow(me.term + 1);
                me.handover = Some(me.table);
            }
            Step::Succeeds if other.handover == Some(me.disk) && me.term == me.disk.term => {
                me.lead(me.term + 1);
                (me.is_bound, me.inherits) = (true, !self.has(Fault::PartnerInheritsNothing));
            }
            Step::LosesPower => {
                me.follow(me.term);
                (me.table, me.is_bound, me.inherits) = (me.disk, true, false);
            }
            Step::Waits => {
                for it in [me, other] {
                    (it.has_lease, it.has_granted, it.is_bound, it.inherits) = Default::default();
                }
            }
            _ => return None,
        }
        Some(())
    }
}

impl Model for Pair {
    type State = [Board; 2];
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<Self::State> {
        vec![Default::default()]
    }

    fn actions(&self, _: &Self::State, actions: &mut Vec<Self::Action>) {
        let steps = [
            Step::WinsElection,
            Step::Writes,
            Step::Sends,
            Step::Receives,
            Step::Commits,
            Step::Renews,
            Step::ChangesVoters,
            Step::HandsOver,
            Step::Succeeds,
            Step::LosesPower,
            Step::Waits,
        ];
        actions.extend(steps.into_iter().flat_map(|step| [(0, step), (1, step)]));
    }

    fn next_state(&self, state: &Self::State, (at, step): Self::Action) -> Option<Self::State> {
        let (mut me, mut other) = (state[at], state[1 - at]);
        self.step(step, at, &mut me, &mut other)?;
        Some(if at == 0 { [me, other] } else { [other, me] })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("at most one of two boards decides", |_, [a, b]| {
                !(a.has_lease && b.has_lease)
            }),
            Property::<Self>::always("the partner respects earlier leases", |_, [a, b]| {
                [(a, b), (b, a)]
                    .iter()
                    .all(|(me, other)| !me.has_lease || me.inherits || !other.has_granted)
            }),
            Property::<Self>::always("one of two boards can be elected", |_, [a, b]| {
                a.disk.elects(0, b.disk) || b.disk.elects(1, a.disk)
            }),
            Property::<Self>::sometimes("the only vote moves there and back", |_, [a, _]| {
                a.has_lease && a.disk.stage == LAST_STAGE
            }),
        ]
    }
}
