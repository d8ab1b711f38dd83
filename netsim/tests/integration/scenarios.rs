//! Runs every scenario file, and checks that equal runs have equal trace hashes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use hedgerow_core::base::promises::Preset;
use hedgerow_netsim::distribution::LinkModel;
use hedgerow_netsim::expect::Expect;
use hedgerow_netsim::observe::{Observation, Watcher};
use hedgerow_netsim::plan::Plan;
use hedgerow_netsim::swarm::Schedule;
use hedgerow_netsim::time::{Nanos, SECOND};
use hedgerow_netsim::world::World;
use hedgerow_netsim::{campaign, event_names, scenario, swarm};
use hedgerow_testkit::rounds;

fn scenario_files() -> Vec<PathBuf> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
    files.sort();
    files
}

/// The failures of one scenario, and the events that boards reported in it.
fn failures_of(file: &Path) -> (Vec<String>, BTreeSet<&'static str>) {
    let plan = scenario::parse(file, &std::fs::read_to_string(file).unwrap())
        .unwrap_or_else(|error| panic!("{error}"));
    let outcome = campaign::run(&plan, None);
    let findings = outcome.findings.iter();
    let mut failures: Vec<String> =
        findings.map(|finding| format!("{}: {finding:?}", file.display())).collect();
    for (fault, injected, effective) in outcome.tally.lines() {
        if injected != effective {
            failures.push(format!("{}: {fault} made no difference to any board", file.display()));
        }
    }
    (failures, outcome.deeds.events)
}

#[test]
#[ignore = "exhaustive"]
fn every_scenario_passes_with_all_faults_effective_and_all_events_reported() {
    let files = scenario_files();
    let next = AtomicUsize::new(0);
    let work = || {
        let (mut failures, mut reported) = (Vec::new(), BTreeSet::new());
        while let Some(file) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
            let (found, events) = failures_of(file);
            failures.extend(found);
            reported.extend(events);
        }
        (failures, reported)
    };
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let all: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().unwrap()).collect()
    });
    let failures: Vec<String> = all.iter().flat_map(|(failures, _)| failures.clone()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let reported: BTreeSet<&str> = all.into_iter().flat_map(|(_, reported)| reported).collect();
    let unreported: Vec<&&str> =
        event_names::EVENTS.iter().filter(|event| !reported.contains(*event)).collect();
    assert!(unreported.is_empty(), "{unreported:?}");
}

#[test]
fn equal_seeds_give_equal_traces_and_other_seeds_other_traces() {
    let trace = |seed| campaign::run(&swarm::plan(seed, rounds(3, 5), Schedule::Swarm), None).trace;
    let seeds = 1..=rounds(2, 3);
    let traces: Vec<_> = seeds.clone().map(trace).collect();

    assert_eq!(traces, Vec::from_iter(seeds.map(trace)));
    assert!((1..traces.len()).all(|index| !traces[..index].contains(&traces[index])));
}

#[test]
#[ignore = "exhaustive"]
fn services_with_the_write_log_survive_random_faults() {
    for seed in 0..6 {
        let outcome = campaign::run(&swarm::plan(seed, 4, Schedule::Fsync), None);
        assert!(outcome.findings.is_empty(), "seed {seed}: {:?}", outcome.findings);
    }
}

#[test]
#[ignore = "exhaustive"]
fn boards_that_sleep_survive_random_faults() {
    let mut reported = BTreeSet::new();
    for seed in 0..3 {
        let outcome = campaign::run(&swarm::plan(seed, 5, Schedule::Power), None);
        assert!(outcome.findings.is_empty(), "seed {seed}: {:?}", outcome.findings);
        reported.extend(outcome.deeds.events);
    }
    assert!(reported.contains("Power"));
}

#[test]
#[ignore = "exhaustive"]
fn rare_schedules_with_sick_boards_pass() {
    let runs = [
        (937, 5),
        (1175, 6),
        (1292, 5),
        (1535, 10),
        (1602, 7),
        (1615, 4),
        (2054, 3),
        (2272, 4),
        (2280, 5),
        (2443, 5),
        (2513, 6),
        (2932, 5),
    ];
    for (seed, boards) in runs {
        let outcome = campaign::run(&swarm::Family::Sick.plan(seed, boards), None);
        assert!(outcome.findings.is_empty(), "seed {seed}: {:?}", outcome.findings);
    }
}

/// The faults begin when the leases are short. `HEDGEROW_SEEDS` gives more runs.
#[test]
#[ignore = "exhaustive"]
fn random_faults_pass_with_the_preset_auto() {
    const SETTLE: Nanos = 100 * SECOND;
    let seeds = std::env::var("HEDGEROW_SEEDS").map_or(20, |it| it.parse().unwrap());
    let mut failed = Vec::new();
    for seed in 0..seeds {
        let schedule = [Schedule::Swarm, Schedule::Fsync][seed as usize % 2];
        let mut plan = swarm::plan(seed, 2 + (seed / 2 % 4) as u16, schedule);
        (plan.preset, plan.link, plan.loss_percent) = (Preset::AUTO, LinkModel::Lan, 0);
        plan.schedule.iter_mut().for_each(|fault| fault.at += SETTLE);
        plan.heal_at = plan.heal_at.map(|at| at + SETTLE);
        plan.settle_within = Some(plan.settle_bound());
        plan.horizon += SETTLE + plan.protected_bound();
        let findings = campaign::run(&plan, None).findings;
        failed.extend(findings.into_iter().next().map(|it| (seed, it)));
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

struct NoopWatcher;

impl Watcher for NoopWatcher {
    fn see(&mut self, _: &Observation<'_>) {}
}

#[test]
fn boards_with_prefilled_journals_need_not_join() {
    let mut plan = Plan::calm(1, 32, 12 * SECOND);
    plan.acquainted = true;
    plan.expects = vec![(10 * SECOND, Expect::AllUp), (10 * SECOND, Expect::SameView)];
    let mut world = World::measured(plan, Box::new(NoopWatcher));
    world.run_until(12 * SECOND);
    let outcome = world.finish();
    assert_eq!(outcome.findings, []);
    let each_second = outcome.bytes / (outcome.node_time / SECOND);
    assert!(
        each_second < 2000,
        "{each_second} bytes per board and second: the boards sent each other everything"
    );
}
