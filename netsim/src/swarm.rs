//! Swarm runs: one seed decides all options and a random schedule of faults.
//!
//! As in TigerBeetle's VOPR, first the options are drawn (how many faults, of which kinds, how long), then
//! the faults. So one seed has only crashes, and another one only partitions (swarm testing, Groce et al.,
//! ISSTA'12). A phase with faults tests safety, and a phase without faults then tests liveness.
//!
//! Most seeds run one to three services, with faults and orders about them. These have random streams of
//! their own, so the other faults of a seed are the same with and without services.
//!
//! Delays, queues, flapping links, sleeping boards, damaged disks and processes that send nonsense also have
//! a stream of their own (`extra_faults`). Half of the seeds have some of them.
//!
//! About one of seven seeds has most boards behind NATs, and relays (`relays`).
//!
//! Two of five seeds have faults that begin when a board does something (`cued`).
//!
//! Two of five seeds have boards that shut down gracefully, so that masters hand their role over (`shutdowns`).
//!
//! One of eight seeds has the production store. Some of these have older boards, and all have faults that begin
//! while a state is copied (`copies`).
//!
//! About one of four seeds has replicas, shards and services that use up the capacity of boards, and orders that scale,
//! move and update them (`placing`).
//!
//! [`Schedule::Chaos`] has ten minutes with all kinds of faults, one every 0.1 to 12 s, with services in
//! every seed and boards that an operator drains. It is made for campaigns about failover.
//!
//! [`Schedule::Fsync`] gives the services of a swarm run the write log (`fsyncs`).
//! [`Schedule::Scale`] lets them scale (`scaling`).
//!
//! [`Schedule::Power`] has five minutes with faults, at least five boards, and hooks with which they sleep (`power`).
//!
//! [`Family::Sick`] adds sick boards, old images and clones to a swarm run (`sick`).
//! [`Family::Topics`] adds subscribers and streams of messages (`topics`).
//! [`Family::Followers`] gives the services three copies (`followers`). [`Family::Pair`] has two boards (`pair`).

mod copies;
mod cued;
mod extra_faults;
mod followers;
mod fsyncs;
mod jobs;
mod pair;
mod placing;
mod power;
mod relays;
mod scaling;
mod services;
mod shutdowns;
mod sick;
mod topics;

use crate::distribution::LinkModel;
use crate::faults::{Fault, Timed};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::time::{MILLI, Nanos, PPM_MAX, SECOND};

/// Number of boards in simulations of hosted services.
pub const BOARDS: BoardIndex = 5;

/// Number of boards that a seed draws: 3 to 7, and 8 to 14 in one of ten seeds.
pub fn boards(seed: u64) -> BoardIndex {
    let mut rng = Stream::new(seed, Purpose::Options, 1, 0);
    let (low, high) = if rng.percent(10) { (8, BOARDS_MAX) } else { (3, 7) };
    rng.between(low, high) as BoardIndex
}

/// In smaller meshes boards join one by one.
const STORM_BOARDS_MIN: BoardIndex = 8;
/// The largest mesh that is drawn.
const BOARDS_MAX: u64 = 14;

/// A family of plans.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Schedule {
    /// Seeds differ in the length of the run, the kinds of faults and their number.
    #[default]
    Swarm,
    /// Every seed has ten minutes with all kinds of faults.
    Chaos,
    /// As `Swarm`, and each service with a state has the write log.
    Fsync,
    /// As `Swarm`, and the services scale under a load that jumps.
    Scale,
    /// As `Swarm`, for longer, and boards sleep, wake and power-cycle each other.
    Power,
}

impl Schedule {
    /// The schedule with this name.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "swarm" => Some(Self::Swarm),
            "chaos" => Some(Self::Chaos),
            "scale" => Some(Self::Scale),
            "fsync" => Some(Self::Fsync),
            "power" => Some(Self::Power),
            _ => None,
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Chaos => "chaos",
            Self::Fsync => "fsync",
            Self::Scale => "scale",
            Self::Power => "power",
        }
    }
}

/// Any family of plans. [`Schedule`] is exhaustive, so new families go here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Family {
    /// One that [`Schedule`] names.
    Basic(Schedule),
    /// As `Swarm` or `Fsync`, with sick disks, memory pressure, old images and clones.
    Sick,
    /// As `Swarm`, with subscribers and streams of messages.
    Topics,
    /// As `Swarm`, `Fsync` or `Sick`, with three copies of each service.
    Followers,
    /// Two boards, mostly with a witness, whatever number is asked for.
    Pair,
}

impl Family {
    /// The family with this name.
    pub fn named(name: &str) -> Option<Self> {
        let other = [Self::Sick, Self::Topics, Self::Followers, Self::Pair]
            .into_iter()
            .find(|it| it.name() == name);
        Schedule::named(name).map(Self::Basic).or(other)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Basic(schedule) => schedule.name(),
            Self::Sick => "sick",
            Self::Topics => "topics",
            Self::Followers => "followers",
            Self::Pair => "pair",
        }
    }

    /// The plan of a seed.
    pub fn plan(self, seed: u64, boards: BoardIndex) -> Plan {
        match self {
            Self::Basic(schedule) => plan(seed, boards, schedule),
            Self::Sick => sick::plan(seed, boards),
            Self::Topics => topics::plan(seed, boards),
            Self::Followers => followers::plan(seed, boards),
            Self::Pair => pair::plan(seed),
        }
    }
}

/// The kinds of fault that a schedule draws from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Crash,
    PowerCut,
    Wipe,
    Pause,
    SlowFsync,
    Partition,
    OneWayCut,
    Loss,
    ClockRate,
    Leave,
}

const KINDS: [Kind; 10] = [
    Kind::Crash,
    Kind::PowerCut,
    Kind::Wipe,
    Kind::Pause,
    Kind::SlowFsync,
    Kind::Partition,
    Kind::OneWayCut,
    Kind::Loss,
    Kind::ClockRate,
    Kind::Leave,
];

/// The plan of a seed.
pub fn plan(seed: u64, boards: BoardIndex, family: Schedule) -> Plan {
    plan_with(seed, boards, family, true)
}

/// Without `places`, each service has one instance and no placement requirements, and there is no job.
pub(crate) fn plan_with(seed: u64, boards: BoardIndex, family: Schedule, places: bool) -> Plan {
    if family == Schedule::Fsync {
        let mut plan = plan_with(seed, boards, Schedule::Swarm, places);
        let heal_at = plan.heal_at.unwrap_or(plan.horizon);
        fsyncs::add(&mut plan, heal_at);
        return plan;
    }
    if family == Schedule::Scale {
        let mut plan = plan_with(seed, boards, Schedule::Swarm, places);
        let heal_at = plan.heal_at.unwrap_or(plan.horizon);
        scaling::add(&mut plan, heal_at);
        return plan;
    }
    let mut options = Stream::new(seed, Purpose::Options, 0, 0);
    let faulty = match family {
        Schedule::Swarm | Schedule::Fsync | Schedule::Scale => options.between(30, 150) * SECOND,
        Schedule::Chaos => 600 * SECOND,
        Schedule::Power => 300 * SECOND,
    };
    let heal_at = START + faulty;
    // A mesh keeps three boards awake.
    let boards = if family == Schedule::Power { boards.max(5) } else { boards };
    let mut plan = Plan::calm(seed, boards, 0);
    plan.name = format!("swarm {seed}");
    plan.link = if options.percent(20) { LinkModel::Lan } else { LinkModel::Wan };
    plan.preset = plan.link.preset();
    plan.loss_percent = options.pick(&[0, 0, 5, 20]);
    plan.ppm_max = options.pick(&[50, PPM_MAX]);
    if boards > 2 && options.percent(30) {
        plan.late.insert(boards - 1);
    }
    plan.heal_at = Some(heal_at);
    plan.schedule = schedule(&plan, &mut options, heal_at, family);
    services::add(&mut plan, heal_at, family);
    extra_faults::add(&mut plan, heal_at, family);
    services::add_rare(&mut plan, heal_at);
    if family == Schedule::Chaos {
        services::add_drains(&mut plan, heal_at);
    }
    plan.settle_within = Some(plan.settle_bound());
    plan.horizon = heal_at + plan.settle_bound().max(plan.voters_bound()) + MARGIN;
    for board in plan.late.clone() {
        let at = options.between(START, heal_at);
        plan.schedule.push(Timed {
            at,
            cue: None,
            lasts: None,
            fault: Fault::Join { node: board },
        });
    }
    join_storm(&mut plan, heal_at);
    cued::add(&mut plan, heal_at, family);
    cued::add_split_brains(&mut plan, heal_at, family);
    copies::add(&mut plan, heal_at);
    if places {
        placing::add(&mut plan, heal_at);
    }
    shutdowns::add(&mut plan, heal_at, family);
    if family == Schedule::Swarm {
        relays::add(&mut plan, heal_at);
    }
    if places {
        jobs::add(&mut plan, heal_at);
    }
    if family == Schedule::Power {
        if !seed.is_multiple_of(3) {
            scaling::add(&mut plan, heal_at);
        }
        power::add(&mut plan, heal_at);
    }
    plan
}

/// In half of the larger meshes, up to half of the boards join in one instant.
fn join_storm(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Options, 2, 0);
    if plan.boards < STORM_BOARDS_MIN || !rng.percent(50) {
        return;
    }
    let first = rng.between(u64::from(plan.boards / 2), u64::from(plan.boards) - 2) as BoardIndex;
    let nodes: Vec<BoardIndex> =
        (first..plan.boards).filter(|board| !plan.late.contains(board)).collect();
    plan.late.extend(&nodes);
    let at = rng.between(START, until);
    plan.schedule.push(Timed { at, cue: None, lasts: None, fault: Fault::JoinStorm { nodes } });
}

fn schedule(plan: &Plan, options: &mut Stream, until: Nanos, family: Schedule) -> Vec<Timed> {
    let (seed, boards, preset) = (plan.seed, plan.boards, plan.preset);
    // Each kind is used or not, but at least one is used.
    let mut kinds: Vec<Kind> = KINDS.into_iter().filter(|_| options.percent(50)).collect();
    if kinds.is_empty() {
        kinds.push(options.pick(&KINDS));
    }
    let mut gap_max = options.between(500 * MILLI, 12 * SECOND);
    if family == Schedule::Chaos {
        kinds = KINDS.to_vec();
        gap_max = 12 * SECOND;
    }
    let mut rng = Stream::new(seed, Purpose::Faults, 0, 0);
    let mut at = if rng.percent(20) { 0 } else { START };
    let chaos = family == Schedule::Chaos;
    let after_a_loss = if chaos { AFTER_A_LOSS_CHAOS } else { AFTER_A_LOSS };
    let spares_voters = !Stream::new(seed, Purpose::Faults, 2, 0).percent(10);
    let grace = if spares_voters { preset.voter_grace.as_nanos() as Nanos } else { 0 };
    let (mut leaves, mut lost, mut schedule) = (0, None, Vec::new());
    loop {
        at += rng.between(100 * MILLI, gap_max);
        if at >= until || schedule.len() >= FAULTS_MAX {
            return schedule;
        }
        let kind = rng.pick(&kinds);
        // Each fault has a random stream of its own, so removing one changes no other.
        let mut fault_rng = Stream::new(seed, Purpose::Faults, 1, schedule.len() as u64);
        let too_soon = lost.is_some_and(|before| at < before + after_a_loss + grace);
        match kind {
            Kind::Wipe if too_soon => continue,
            Kind::Leave if leaves >= boards / 3 => continue,
            Kind::Leave => leaves += 1,
            _ => {}
        }
        if matches!(kind, Kind::Leave | Kind::Wipe) {
            lost = Some(at);
        }
        schedule.push(fault(kind, at, boards, &mut fault_rng));
    }
}

fn fault(kind: Kind, at: Nanos, boards: BoardIndex, rng: &mut Stream) -> Timed {
    let node = rng.below(u64::from(boards)) as BoardIndex;
    let down = rng.between(200 * MILLI, 20 * SECOND);
    let cut = rng.between(500 * MILLI, 40 * SECOND);
    let (lasts, fault) = match kind {
        Kind::Crash => (Some(down), Fault::Crash { node }),
        Kind::PowerCut => (Some(down + SECOND), Fault::PowerCut { node }),
        Kind::Wipe => (Some(down + SECOND), Fault::Wipe { node }),
        Kind::Pause => {
            let short = rng.percent(50);
            let max = if short { 800 * MILLI } else { 8 * SECOND };
            (Some(rng.between(50 * MILLI, max)), Fault::Pause { node })
        }
        Kind::SlowFsync => (Some(rng.between(2 * SECOND, 30 * SECOND)), Fault::SlowFsync { node }),
        Kind::Partition => (Some(cut), partition(boards, rng)),
        Kind::OneWayCut => {
            let other = rng.below(u64::from(boards)) as BoardIndex;
            let everyone = (0..boards).filter(|board| *board != node).collect();
            let to = if rng.percent(50) { everyone } else { vec![other] };
            let (from, to) = if rng.percent(50) { (vec![node], to) } else { (to, vec![node]) };
            (Some(cut), Fault::OneWayCut { from, to })
        }
        Kind::Loss => (Some(cut), Fault::Loss { percent: rng.pick(&[0, 5, 20, 40]) }),
        Kind::ClockRate => {
            let ppm = rng.between(0, 2 * PPM_MAX.unsigned_abs() as u64) as i32 - PPM_MAX;
            (Some(cut), Fault::ClockRate { node, ppm })
        }
        Kind::Leave => (None, Fault::Leave { node, force: false }),
    };
    Timed { at, cue: None, lasts, fault }
}

/// Two or three groups. No group has all boards.
fn partition(boards: BoardIndex, rng: &mut Stream) -> Fault {
    let count = rng.between(2, 3) as usize;
    let mut groups = vec![Vec::new(); count];
    for board in 0..boards {
        groups[rng.below(count as u64) as usize].push(board);
    }
    if boards > 1
        && let Some(full) = groups.iter().position(|group| group.len() == usize::from(boards))
        && let Some(alone) = groups[full].pop()
    {
        groups[(full + 1) % count].push(alone);
    }
    Fault::Partition { groups }
}

/// Most faults begin after the mesh has formed.
const START: Nanos = 12 * SECOND;
/// The shortest time between two lost identities. Each one stays in the member list as a dead member. A board
/// that observes mostly dead members needs half a minute to know that it is not isolated itself. And until a
/// lost voter is replaced, another loss can end the majority forever. In nine of ten runs that is avoided.
const AFTER_A_LOSS: Nanos = 40 * SECOND;
/// In long schedules disks are lost less often, because a mesh without a majority tests nothing.
const AFTER_A_LOSS_CHAOS: Nanos = 120 * SECOND;
/// The most faults of one run.
const FAULTS_MAX: usize = 200;
/// Time between the limit for convergence and the end of the run. The limit starts later if an operator has to help
/// first, and it should still expire before the run ends.
const MARGIN: Nanos = 40 * SECOND;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_meshes_are_drawn_mostly_and_each_size_comes_up() {
        let mut counts = [0; 15];
        (0..1000).for_each(|seed| counts[usize::from(boards(seed))] += 1);
        assert!(
            counts[..3].iter().all(|count| *count == 0)
                && counts[3..].iter().all(|count| *count > 0)
        );
        let large: u64 = counts[8..].iter().sum();
        assert!((70..130).contains(&large), "{large} of 1,000");
    }
}
