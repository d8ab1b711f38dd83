//! The faults: which boards they hit, and what must happen afterwards.

use hedgerow_netsim::faults::{Fault, Timed};
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::seed::Stream;
use hedgerow_netsim::time::{Nanos, SECOND};

use crate::ledger::{Ledger, Roles};

/// The name of the only service.
pub(crate) const SERVICE: &str = "kv";

/// One line of the table.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// Number of boards.
    pub(crate) boards: BoardIndex,
    /// If true, the case applies only if the active is not a voter. Otherwise one voter would be left after the fault,
    /// and no master could be elected.
    pub(crate) spares_voters: bool,
    pub(crate) begin: fn(&mut Situation) -> Injection,
}

impl Case {
    /// Whether the fault can happen in a mesh with these roles.
    pub(crate) fn fits(&self, roles: &Roles) -> bool {
        !(self.spares_voters && roles.active_votes)
    }
}

/// The situation when a fault is about to begin.
pub(crate) struct Situation {
    pub(crate) now: Nanos,
    pub(crate) roles: Roles,
    pub(crate) boards: BoardIndex,
    /// Lease and grace (T + t). A standby asks for a takeover after this time without a message from the active.
    pub(crate) timeout: Nanos,
    pub(crate) rng: Stream,
}

/// The faults to inject, and what must happen then.
pub(crate) struct Injection {
    pub(crate) schedule: Vec<Timed>,
    /// Times are measured from here.
    pub(crate) since: Nanos,
    pub(crate) goal: Goal,
    /// If true, the active loses power at a random moment while a new standby gets its first copy.
    pub(crate) crash_in_first_copy: bool,
}

/// What must happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Goal {
    /// The service starts on another board.
    TakenOver,
    /// The service starts on any board.
    Serves,
    /// Another board is master, and the service does not pause.
    NewMaster,
    /// Another board is a ready standby, and the service does not pause.
    Protected,
    /// The service does not pause. The measured time is its pause.
    Untouched,
    /// The service starts on another board. The measured time is its pause.
    Moved,
}

impl Goal {
    /// How long it took to reach the goal. `None`: the goal was not reached by `end`.
    pub(crate) fn took(
        self,
        ledger: &Ledger,
        roles: Roles,
        since: Nanos,
        end: Nanos,
    ) -> Option<Nanos> {
        let after = |at: Nanos| at - since;
        let pause = || ledger.longest_pause(since, end);
        match self {
            Self::TakenOver => ledger.begins(since, Some(roles.active)).map(after),
            Self::Serves => ledger.begins(since, None).map(after),
            Self::NewMaster => ledger.elected(since, roles.master).map(after),
            Self::Protected => ledger.protected(since, roles.standby).map(after),
            Self::Untouched => Some(pause()),
            Self::Moved => ledger.begins(since, Some(roles.active)).map(|_| pause()),
        }
    }

    /// Whether the service may be down for a short time.
    pub(crate) fn may_pause(self) -> bool {
        matches!(self, Self::TakenOver | Self::Serves | Self::Moved)
    }
}

impl Situation {
    /// Faults that begin now and do not end.
    fn permanent(&self, faults: impl IntoIterator<Item = Fault>, goal: Goal) -> Injection {
        let timed = |fault| Timed { at: self.now, cue: None, lasts: None, fault };
        let schedule = faults.into_iter().map(timed).collect();
        Injection { schedule, since: self.now, goal, crash_in_first_copy: false }
    }

    /// A fault that begins now and ends after three times T + t.
    fn temporary(&self, fault: Fault, goal: Goal) -> Injection {
        let mut injection = self.permanent([fault], goal);
        injection.schedule.iter_mut().for_each(|timed| timed.lasts = Some(3 * self.timeout));
        injection
    }

    /// All boards except these.
    fn without(&self, these: &[BoardIndex]) -> Vec<BoardIndex> {
        (0..self.boards).filter(|board| !these.contains(board)).collect()
    }

    /// The active and the standby reach all boards except each other.
    fn cut_pair(&self) -> Fault {
        let Roles { active, standby, .. } = self.roles;
        Fault::Partition { groups: vec![self.without(&[standby]), self.without(&[active])] }
    }
}

pub(crate) const ACTIVE_CRASHES: Case = case("active crashes", active_crashes);

/// All fault cases that are measured.
pub(crate) const CASES: [Case; 14] = [
    ACTIVE_CRASHES,
    case("standby crashes: another is ready", standby_crashes),
    case("master crashes: another is master", master_crashes),
    Case { spares_voters: true, ..case("active and master crash together", both_crash) },
    case("active cut from standby: another is ready", cut_pair),
    case("pair cut from all masters: pause", cut_masters),
    case("three-way split: from the first heal", split_three),
    case("active sends and cannot hear", inbound_cut),
    case("active and standby die: from the return of one", pair_dies),
    case("active dies while a standby fills", dies_in_first_copy),
    Case { boards: 2, ..case("two boards: the one without the voter dies", active_crashes) },
    case("process paused", paused),
    case("board suspended", suspended),
    case("planned move: pause", moved),
];

/// A case in a mesh of five boards.
const fn case(name: &'static str, begin: fn(&mut Situation) -> Injection) -> Case {
    Case { name, boards: 5, spares_voters: false, begin }
}

fn active_crashes(setup: &mut Situation) -> Injection {
    setup.permanent([Fault::PowerCut { node: setup.roles.active }], Goal::TakenOver)
}

fn standby_crashes(setup: &mut Situation) -> Injection {
    setup.permanent([Fault::PowerCut { node: setup.roles.standby }], Goal::Protected)
}

fn master_crashes(setup: &mut Situation) -> Injection {
    setup.permanent([Fault::PowerCut { node: setup.roles.master }], Goal::NewMaster)
}

fn both_crash(setup: &mut Situation) -> Injection {
    let nodes = vec![setup.roles.active, setup.roles.master];
    setup.permanent([Fault::Blackout { nodes }], Goal::TakenOver)
}

fn cut_pair(setup: &mut Situation) -> Injection {
    setup.permanent([setup.cut_pair()], Goal::Protected)
}

fn cut_masters(setup: &mut Situation) -> Injection {
    let pair = vec![setup.roles.active, setup.roles.standby];
    setup.permanent([Fault::Partition { groups: vec![pair] }], Goal::Untouched)
}

/// Splits the mesh into three parts. Later two random parts reconnect, and the third part stays isolated.
fn split_three(setup: &mut Situation) -> Injection {
    let Roles { active, standby, .. } = setup.roles;
    let apart = Fault::Partition { groups: vec![vec![active], vec![standby]] };
    let alone = match setup.rng.below(3) {
        0 => vec![active],
        1 => vec![standby],
        _ => setup.without(&[active, standby]),
    };
    let mut injection =
        setup.permanent([apart, Fault::Partition { groups: vec![alone] }], Goal::Serves);
    let lasts = setup.rng.between(2 * setup.timeout, 3 * setup.timeout);
    injection.schedule[0].lasts = Some(lasts);
    injection.since = setup.now + lasts;
    injection
}

fn inbound_cut(setup: &mut Situation) -> Injection {
    let active = setup.roles.active;
    let from = setup.without(&[active]);
    setup.permanent([Fault::OneWayCut { from, to: vec![active] }], Goal::TakenOver)
}

/// Active and standby lose power. A random one of them restarts at a random time.
fn pair_dies(setup: &mut Situation) -> Injection {
    let Roles { active, standby, .. } = setup.roles;
    let cut = |node| Fault::PowerCut { node };
    let mut injection = setup.permanent([cut(active), cut(standby)], Goal::Serves);
    let lasts = setup.rng.between(5 * SECOND, 15 * SECOND);
    injection.schedule[setup.rng.below(2) as usize].lasts = Some(lasts);
    injection.since = setup.now + lasts;
    injection
}

/// The former standby runs, but is cut off from the active.
fn dies_in_first_copy(setup: &mut Situation) -> Injection {
    let injection = setup.permanent([setup.cut_pair()], Goal::TakenOver);
    Injection { crash_in_first_copy: true, ..injection }
}

fn paused(setup: &mut Situation) -> Injection {
    setup.temporary(Fault::Pause { node: setup.roles.active }, Goal::TakenOver)
}

fn suspended(setup: &mut Situation) -> Injection {
    setup.temporary(Fault::Suspend { node: setup.roles.active }, Goal::TakenOver)
}

fn moved(setup: &mut Situation) -> Injection {
    setup.permanent([Fault::Move { service: SERVICE.to_owned() }], Goal::Moved)
}
