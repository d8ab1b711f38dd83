//! The boards, and where each scheduler starts tasks on them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use hedgerow_core::trust::record::Class;
use hedgerow_netsim::hardware::Hardware;
use hedgerow_netsim::observe::{Observation, SimEvent, Watcher};
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::seed::{Purpose, Stream};
use hedgerow_netsim::service::ServiceEvent;
use hedgerow_netsim::{campaign, scenario};

use crate::constants::{
    CONTAINER_MIB, Kind, ODROID_XU4, PI_3B, PI_5, ROCKPRO64, STRONG_WORKERS, WEAK_WORKERS,
};

/// How many of the strong workers are of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mix {
    pub(crate) pi_5: usize,
    pub(crate) rockpro64: usize,
    pub(crate) odroid_xu4: usize,
}

/// The slots of the workers, in the order in which a scheduler fills them. Each is the number of its worker.
///
/// That order is all that a job needs of a scheduler: a task waits only while all slots are taken, and then gets the one that
/// becomes free.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Slots {
    /// The application master holds its slot during the whole job. The other lists do not contain this slot.
    pub(crate) master: usize,
    pub(crate) maps: Vec<usize>,
    pub(crate) reducers: Vec<usize>,
}

/// The classes of the workers, by the scenarios of section 4.3 of the paper.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Classes {
    /// Scenario 2: each board but the Pi 3B has the setting `class = "Med"`.
    Alike,
    /// Scenario 3, and `frugal_conf`: each board has the class that Hedgerow measures.
    Measured,
}

/// Our model of plain YARN. Boards ask for work in a random order. The model knows no locality, so each task is `OFF_SWITCH`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Baseline {
    pub(crate) name: &'static str,
    /// Whether the application master and the reducers get the strong workers, or the weak ones.
    is_best: bool,
    /// Hadoop's `FifoScheduler` fills the board that asks. The `CapacityScheduler` gives that board one task, which is
    /// the default of `maximum-offswitch-assignments`.
    is_fifo: bool,
}

pub(crate) const BASELINES: [Baseline; 4] = [
    Baseline { name: "worst_cap", is_best: false, is_fifo: false },
    Baseline { name: "best_cap", is_best: true, is_fifo: false },
    Baseline { name: "worst_fifo", is_best: false, is_fifo: true },
    Baseline { name: "best_fifo", is_best: true, is_fifo: true },
];

impl Mix {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..=STRONG_WORKERS).flat_map(|pi_5| {
            let rest = STRONG_WORKERS - pi_5;
            (0..=rest).map(move |rockpro64| Self { pi_5, rockpro64, odroid_xu4: rest - rockpro64 })
        })
    }

    pub(crate) fn workers(self) -> Vec<Kind> {
        let kinds = [
            (PI_5, self.pi_5),
            (ROCKPRO64, self.rockpro64),
            (ODROID_XU4, self.odroid_xu4),
            (PI_3B, WEAK_WORKERS),
        ];
        kinds.into_iter().flat_map(|(kind, count)| vec![kind; count]).collect()
    }
}

impl Baseline {
    pub(crate) fn slots(self, workers: &[Kind], seed: u64) -> Slots {
        let rng = Stream::new(seed, Purpose::Order, 0, 0);
        let mut asking: Vec<usize> = (0..workers.len()).collect();
        asking.sort_by_key(|worker| rng.at(*worker as u64));
        let containers = |worker: usize| 0..workers[worker].memory_mib / CONTAINER_MIB;
        let mut all: Vec<(u64, usize)> =
            asking.into_iter().flat_map(|it| containers(it).map(move |turn| (turn, it))).collect();
        if !self.is_fifo {
            all.sort_by_key(|(turn, _)| *turn);
        }
        let mut maps: Vec<usize> = all.into_iter().map(|(_, worker)| worker).collect();
        let is_chosen = |worker: &usize| (workers[*worker] != PI_3B) == self.is_best;
        let first = maps.iter().position(is_chosen).expect("each mix has strong and weak workers");
        let master = maps.remove(first);
        Slots { master, reducers: maps.iter().copied().filter(is_chosen).collect(), maps }
    }
}

/// Runs the real nodes of the thirteen boards, orders heavy instances until all slots are taken, and sees where they start.
///
/// Maps and reducers are each the replicas of one service. The mesh places replicas in the order of their numbers, so one service
/// with all of them shows where any smaller count goes.
///
/// # Errors
/// The mesh has broken a rule, or has not started all instances.
pub(crate) fn hedgerow(workers: &[Kind], classes: Classes, seed: u64) -> Result<Slots> {
    let hardware = |kind: &Kind| {
        let mut it = Hardware::measured(kind.memory_mib, kind.cores);
        if classes == Classes::Alike && *kind != PI_3B {
            it.class = Class::Med;
        }
        it
    };
    let boards: Vec<Hardware> = [PI_5].iter().chain(workers).map(hardware).collect();
    let tasks = boards[1..].iter().map(|it| it.class.index()).sum::<u16>() - 1;
    // Board 0 is the paper's master node, which runs no task.
    let heavy = concat!(
        r#"heavy = true, state = false, commit = "async", spare = 0, "#,
        r#"constraints = ["node.hostname != n0"]"#
    );
    let text = format!(
        r#"about = "the tasks of one job"
        nodes = {}
        seed = {seed}
        link = "lan"
        states = "names"
        horizon = "14s"
        service = [
            {{ name = "master", at = "8s", {heavy} }},
            {{ name = "task", at = "10s", replicas = {tasks}, {heavy} }},
        ]"#,
        boards.len()
    );
    let mut plan = scenario::parse("findex".as_ref(), &text)?;
    plan.hardware = (0..).zip(boards).collect();
    let starts = Starts::default();
    let findings = campaign::run(&plan, Some(Box::new(starts.clone()))).findings;
    ensure!(findings.is_empty(), "the mesh has broken a rule: {findings:?}");
    let starts = starts.0.take();
    let worker = |service: &str, ordinal| {
        let board = starts.get(&(service.to_owned(), ordinal));
        let worker = board.and_then(|board| usize::from(*board).checked_sub(1));
        worker.with_context(|| format!("{service}.{ordinal} has started on no worker"))
    };
    let maps: Vec<usize> = (0..tasks).map(|it| worker("task", it)).collect::<Result<_>>()?;
    Ok(Slots { master: worker("master", 0)?, reducers: maps.clone(), maps })
}

/// The board of each service and ordinal.
#[derive(Clone, Default)]
struct Starts(Rc<RefCell<BTreeMap<(String, u16), BoardIndex>>>);

impl Watcher for Starts {
    fn see(&mut self, seen: &Observation<'_>) {
        if let SimEvent::Service(ServiceEvent::Begins { instance, .. }) = seen.what {
            let key = (instance.service.to_string(), instance.ordinal);
            self.0.borrow_mut().insert(key, seen.board);
        }
    }
}
