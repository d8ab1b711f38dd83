//! ```text
//! cargo run --release -p hedgerow-netsim --features measure --example model
//!
//! fsyncs: 1 active, 2 targets, rows under way <= 3, any restarts
//!   204016 unique states
//! election: 3 masters, workers idle, terms <= 3, epochs <= 1, grants, L = 2, crashes 1 + 0, …
//!   910549 unique states, depth 36, 4.2 s, exhausted
//! leases: …     362792 unique states
//! answers: …    859760 unique states
//! restarts: …   773854 unique states
//! takeover: …  1228086 unique states
//! support: …    373706 unique states  (and four more runs with support)
//! together: 6524339 states, …
//!   always     held   a voter votes once in a term
//!   always     held   at most one container runs      (and three more)
//!   sometimes  found  a takeover, under a higher epoch  (and fourteen more)
//! ```
//!
//! `--break NAME` leaves out one rule, and prints the shortest path to a broken property. `--break all` does
//! this for one rule after the other, and fails if a missing rule is not noticed. `--large` adds runs
//! with larger bounds, which take minutes. The depths differ a little between runs.
//!
//! This is an abstract model of election, leases and takeover. stateright explores all its states. There are
//! three boards that vote and may be master, and two workers: one runs a service, and the other is its
//! standby. The simulator runs the real core on random schedules. This example runs a simplified model on all
//! schedules within its bounds.
//!
//! **Time** is a countdown of a few ticks. The holder's clock is as slow, and the grantor's as fast, as the
//! core allows (`promises.rs`). So in true time a promise lasts exactly as long as the lease. The promise
//! counts from the receipt of the request, and the lease from its sending. Better clocks only make leases
//! shorter or promises longer, which forbids more. Between two ticks, events may happen in any order. Leases
//! are two ticks long, and one tick in the runs that would be too large otherwise.
//!
//! **The network** delivers a sent message at any later moment, once, several times or never. So the model
//! keeps no messages, only what can still arrive: the newest table of each term, the votes, the announced
//! epochs, a `Take` that stays in transit forever, and the best answer that has not arrived. A late request
//! is worth less to its sender, and of two answers only the better one matters, so the others are not kept.
//!
//! **Crashes** restart a board at once with its durable data. A board that stays away is the same as a board
//! whose messages are all lost. A worker loses either its agent or everything. If it loses only its agent,
//! the shim and the container continue until the lease ends. It may also forget the newest row, because no
//! board waits until that is durable.
//!
//! **Five runs with grants** cover different parts, because one run of everything does not end within a minute: elections
//! alone, with time between receipt, disk and answer; the same with one epoch and a crash of a worker; the
//! same with a change of the epoch and no crash; a change of the epoch with a crash of a worker; two terms
//! with a change of the epoch and no crash. In the last two runs, an answer arrives in the same tick or the
//! request was lost, and a vote is durable when it is received. This should hide no broken property, because
//! the steps in between only bind a grantor and give no board a lease. The first three runs check part of
//! this argument.
//!
//! **Five runs with support** cover rule `voters-extend-lease`. In three of them, only the voters give leases: a
//! change of the epoch; the same with two terms; the same with a restart of a voter, which may come back with an
//! older release. The fourth has both kinds of lease. In the fifth, master and standby are one board that dies, and
//! the service must be able to run on without a stop.
//!
//! **The run `pair`** moves the only vote of two boards: see `pair.rs`. **The run `sole`** gives an active its first
//! standby: see `sole.rs`.
//!
//! **The run `fsyncs`** has a model of its own, with `ready` and the replacement of a standby: see `fsyncs.rs`. The rest of this
//! text is about the first model.
//!
//! | rule | core |
//! |---|---|
//! | `start_election`, `win` | `authority/candidate.rs` |
//! | `vote`, `persist`, `heartbeat`, `copy`, `crash_master` | `authority/voter.rs`, `authority.rs` |
//! | `take_answer`, `commit`, `resign` | `authority/leadership.rs` |
//! | `propose`, `committed_table` | `authority/changes.rs` |
//! | `renew_pair`, `renew_master` | `failover/grantor.rs` |
//! | `take_grant` | `failover/active/renewal.rs` |
//! | `start`, `learn`, `crash_worker` | `failover/active.rs` |
//! | `ask` | `failover/standby.rs` |
//! | `take`, `new_epoch` | `failover/claims.rs` |
//! | `support`, `defers_table` | `authority/support.rs` |
//! | `count_support` | `failover/active/renewal.rs` |
//!
//! **The model allows more than the core**, so a property that holds here also holds there. The model has no pre-vote,
//! no rank, no timeout of T + t, no round-trip check and no heartbeat interval. A master without a lease may stay
//! master. A new master forgets what it granted in an earlier term. A container that lost its epoch runs until its
//! lease ends. A voter supports an active (extends its lease) even while it receives heartbeats of a master or an
//! offered table waits. Such support is enough for the first start under an epoch.
//!
//! **Not covered**: liveness; states of services (`ready`, lineage, commits), because the service here has
//! none; replacing a standby (rule `former-standby-ignored`) or a voter (rule `joint-majority`), growth,
//! planned moves and `Release`, a master that hands its role over, `rm`, `recover --force`; boards that are
//! master and worker at once (except for that failure), and more than one service; a crash of the master together
//! with a takeover from an active that has grants (its silence and its step-down are covered); more than one
//! crash in a run, more than two terms with workers or three without; presets that differ; disks that return
//! wrong data. The model is kept equal to the core manually. It does not notice a change there. The mutants of
//! the simulator exist for that.

mod explain;
mod faults;
mod fsyncs;
mod pair;
mod properties;
mod rules;
mod sole;
mod state;

use std::collections::BTreeSet;
use std::hash::Hash;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, ValueEnum};
use stateright::{Checker, Expectation, HasDiscoveries, Model, Path};

use faults::Fault;
use fsyncs::Fsyncs;
use pair::Pair;
use properties::Mesh;
use rules::{Bounds, Leases, Rules};
use sole::Sole;

/// The name of the one run of the second model.
const FSYNCS: &str = "fsyncs";
/// The name of the run with two boards.
const PAIR: &str = "pair";
/// The name of the run with a first standby.
const SOLE: &str = "sole";
/// The runs of the first model. Each one explores all states within its bounds.
const RUNS: [(&str, Bounds); 10] = [
    ("election", Bounds { workers: false, terms: 3, epochs: 1, master_crashes: 1, ..DELAYED }),
    ("leases", Bounds { epochs: 1, worker_crashes: 1, ..DELAYED }),
    ("answers", DELAYED),
    ("restarts", Bounds { worker_crashes: 1, ..PROMPT }),
    ("takeover", Bounds { terms: 2, ..PROMPT }),
    ("support", SUPPORT),
    ("support-terms", Bounds { terms: 2, ..SHORT_SUPPORT }),
    ("supporter-restarts", Bounds { master_crashes: 1, ..SHORT_SUPPORT }),
    ("support-and-grants", Bounds { leases: Leases::Both, ..SHORT_SUPPORT }),
    ("death", Bounds { leases: Leases::Both, epochs: 1, death: true, ..PROMPT }),
];
/// The runs that `--large` adds.
const LARGE_RUNS: [(&str, Bounds); 6] = [
    ("support-answers", Bounds { delays: true, ..SHORT_SUPPORT }),
    ("supported-restarts", Bounds { leases: Leases::Both, worker_crashes: 1, ..SHORT_SUPPORT }),
    ("support-epochs", Bounds { epochs: 3, master_crashes: 1, ..SHORT_SUPPORT }),
    ("long-support-and-grants", Bounds { leases: Leases::Both, ..PROMPT }),
    ("long-support-terms", Bounds { terms: 2, ..SUPPORT }),
    ("long-supporter-restarts", Bounds { master_crashes: 1, ..SUPPORT }),
];
const SHORT_SUPPORT: Bounds = Bounds { lease: 1, ..SUPPORT };
const SUPPORT: Bounds = Bounds { leases: Leases::Support, ..PROMPT };
const DELAYED: Bounds = Bounds { delays: true, ..PROMPT };
const PROMPT: Bounds = Bounds {
    workers: true,
    terms: 1,
    epochs: 2,
    lease: 2,
    master_crashes: 0,
    worker_crashes: 0,
    delays: false,
    leases: Leases::Grants,
    death: false,
};

/// Checks election, leases, takeover and fsyncs exhaustively within small bounds.
#[derive(Parser)]
struct Arguments {
    /// Leaves out one rule, which must be noticed. `all` does this for one rule after the other.
    #[arg(long = "break", value_name = "NAME")]
    fault: Option<String>,
    /// Adds runs with larger bounds, which take minutes.
    #[arg(long, conflicts_with = "fault")]
    large: bool,
}

/// The result of one run.
struct Outcome {
    unique: usize,
    depth: usize,
    seconds: f64,
    /// A property that does not hold, and the steps that break it.
    violated: Option<(&'static str, Vec<String>)>,
    /// The properties with an example.
    found: Vec<&'static str>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.fault.as_deref() {
        None => verify(arguments.large),
        Some("all") => break_all(),
        Some(name) => match Fault::from_str(name, false) {
            Ok(fault) => break_one(fault),
            Err(_) => {
                let names = Fault::value_variants().iter().map(|fault| fault.name());
                eprintln!("no such fault; there are: all {}", names.collect::<Vec<_>>().join(" "));
                ExitCode::from(2)
            }
        },
    }
}

/// Explores a model. `explain` puts a path into words.
fn explore<M>(
    model: M,
    fault: Option<Fault>,
    explain: impl Fn(Path<M::State, M::Action>) -> Vec<String>,
) -> Outcome
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + PartialEq,
{
    let began = Instant::now();
    let always = names(&model, &Expectation::Always);
    // A single thread finds the shortest path.
    let threads = if fault.is_some() { 1 } else { 2 };
    let builder = model.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
    let checker = builder.spawn_bfs().join();
    let mut found = checker.discoveries();
    let violated = always.into_iter().find_map(|name| Some((name, explain(found.remove(name)?))));
    Outcome {
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        seconds: began.elapsed().as_secs_f64(),
        violated,
        found: found.into_keys().collect(),
    }
}

fn explore_mesh(bounds: Bounds, fault: Option<Fault>) -> Outcome {
    let mesh = Mesh { rules: Rules { bounds, fault } };
    explore(mesh, fault, |path| explain::steps(&mesh, &path.into_states()))
}

fn explore_fsyncs(fault: Option<Fault>) -> Outcome {
    explore(Fsyncs { fault }, fault, |path| {
        let path = path.into_vec();
        let steps = path.iter().zip(path.iter().skip(1));
        steps
            .filter_map(|((_, event), (next, _))| Some(fsyncs::sentence((*event)?, next)))
            .collect()
    })
}

fn explore_pair(fault: Option<Fault>) -> Outcome {
    explore(Pair { fault }, fault, |path| {
        path.into_actions().iter().map(|(board, step)| format!("board {board}: {step:?}")).collect()
    })
}

fn explore_sole(fault: Option<Fault>) -> Outcome {
    explore(Sole { fault }, fault, |path| {
        path.into_actions().iter().map(|it| format!("{it:?}")).collect()
    })
}

/// The properties of one kind.
fn names(model: &impl Model, expectation: &Expectation) -> BTreeSet<&'static str> {
    let all = model.properties().into_iter();
    all.filter(|property| property.expectation == *expectation).map(|p| p.name).collect()
}

fn verify(large: bool) -> ExitCode {
    let mut seen = BTreeSet::new();
    let (mut unique, mut seconds) = (0, 0.0);
    let runs = RUNS.into_iter().chain(LARGE_RUNS.into_iter().filter(|_| large));
    let runs = runs.map(|(name, bounds)| (name, describe(&bounds), explore_mesh(bounds, None)));
    let first = (FSYNCS, Fsyncs::describe(), explore_fsyncs(None));
    let pair = (PAIR, Pair::describe(), explore_pair(None));
    let sole = (SOLE, Sole::describe(), explore_sole(None));
    for (name, bounds, outcome) in [first, pair, sole].into_iter().chain(runs) {
        let Outcome { unique: states, depth, seconds: took, violated, found } = outcome;
        println!("{name}: {bounds}");
        if let Some((property, steps)) = violated {
            println!("  {states} unique states, depth {depth}, {took:.1} s, VIOLATED: {property}");
            print_path(&steps);
            return ExitCode::FAILURE;
        }
        // Nothing else ends a run early.
        println!("  {states} unique states, depth {depth}, {took:.1} s, exhausted");
        seen.extend(found);
        (unique, seconds) = (unique + states, seconds + took);
    }
    println!("together: {unique} states, {seconds:.1} s");
    let mesh = Mesh { rules: Rules { bounds: PROMPT, fault: None } };
    let all = |kind| {
        let mut all = names(&mesh, &kind);
        all.extend(names(&Fsyncs { fault: None }, &kind));
        all.extend(names(&Pair { fault: None }, &kind));
        all.extend(names(&Sole { fault: None }, &kind));
        all
    };
    for property in all(Expectation::Always) {
        println!("  always     held   {property}");
    }
    let wanted = all(Expectation::Sometimes);
    for property in &wanted {
        let found = if seen.contains(property) { "found " } else { "NEVER " };
        println!("  sometimes  {found} {property}");
    }
    if wanted.is_subset(&seen) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn describe(bounds: &Bounds) -> String {
    let Bounds { workers, terms, epochs, lease, master_crashes, worker_crashes, delays, .. } =
        bounds;
    let leases = match bounds.leases {
        Leases::Grants => "grants",
        Leases::Support => "support",
        Leases::Both => "grants and support",
    };
    let death = if bounds.death { ", master and standby may die" } else { "" };
    let workers = if *workers { "2 workers" } else { "workers idle" };
    let delays = if *delays { "answers and disks take time" } else { "answers prompt or lost" };
    format!(
        "3 masters, {workers}, terms <= {terms}, epochs <= {epochs}, {leases}, L = {lease}, \
         crashes {master_crashes} + {worker_crashes}, {delays}{death}"
    )
}

/// Explores the run that finds a missing rule, with this rule left out.
fn broken(fault: Fault) -> Outcome {
    match RUNS.into_iter().chain(LARGE_RUNS).find(|(name, _)| *name == fault.run()) {
        Some((_, bounds)) => explore_mesh(bounds, Some(fault)),
        None if fault.run() == PAIR => explore_pair(Some(fault)),
        None if fault.run() == SOLE => explore_sole(Some(fault)),
        None => explore_fsyncs(Some(fault)),
    }
}

fn break_one(fault: Fault) -> ExitCode {
    let outcome = broken(fault);
    let Some((property, steps)) = &outcome.violated else {
        println!("{}: NOT NOTICED", fault.name());
        return ExitCode::FAILURE;
    };
    println!("{} violates: {property}", fault.name());
    print_path(steps);
    println!("{} unique states, {:.1} s", outcome.unique, outcome.seconds);
    ExitCode::SUCCESS
}

fn break_all() -> ExitCode {
    let mut all_noticed = true;
    println!("{:<26} {:<45} {:>5} {:>9} {:>7}", "fault", "violates", "steps", "states", "seconds");
    for fault in Fault::value_variants() {
        let (name, outcome) = (fault.name(), broken(*fault));
        let Some((property, steps)) = &outcome.violated else {
            println!("{name:<26} NOT NOTICED");
            all_noticed = false;
            continue;
        };
        println!(
            "{name:<26} {property:<45} {:>5} {:>9} {:>7.1}",
            steps.len(),
            outcome.unique,
            outcome.seconds
        );
    }
    if all_noticed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print_path(steps: &[String]) {
    for (number, step) in (1..).zip(steps) {
        println!("{number:>4}  {step}");
    }
}
