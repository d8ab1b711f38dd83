//! The exam is mutation testing: netsim must detect deliberately broken nodes.
//!
//! `netsim/mutants.toml` has mutants for the rules of the protocol, and names the check that must detect each. The exam
//! copies the tracked files of the workspace, inserts all mutants behind run-time switches, and builds the copy once.
//! Each check must then pass without a mutant, and fail with its mutant. The shipped code has no such switches.
//!
//! A scenario depends on exact timing, which any change of the node shifts. So a scenario that misses its mutant is
//! repeated with other seeds. A seed counts only if the unbroken node passes with it.
//!
//! With `--schedule`, random schedules replace the named checks. The exam prints how many seeds each mutant needs, and
//! with `--shrink` how small the failing schedule becomes. `campaign --mutant NAME` does that for one mutant
//! ([`hunt`]).
//!
//! The listed mutants cover only foreseen mistakes. With `--generated`, the exam tests a [`sampled`] part of the
//! mutants that `cargo mutants` generates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use copy::{Copy, RUN_TIMEOUT, checked};
use detection::Detection;
use mutants::{Check, Mutant};

mod copy;
mod detection;
mod limited;
pub mod mutants;
mod results;
pub mod sampled;
mod shard;

pub use shard::Shard;

/// The number of other seeds that a scenario is retried with.
const OTHER_SEEDS: u64 = 200;
/// The unit tests take two seconds.
const UNIT_TESTS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one failure is shrunk.
const SHRINK_BUDGET: &str = "120s";

/// Runs the exam and prints its table. True if no mutant escaped.
///
/// # Errors
/// There is no git or cargo, a mutant does not fit the code, or the unbroken node fails.
pub fn run(only: Option<&str>, shard: Shard, random: Option<&Random>) -> Result<bool> {
    let root = workspace()?;
    let all = mutants::read(&root)?;
    let mutants: Vec<(&String, &Mutant)> = all
        .iter()
        .enumerate()
        .filter(|(nth, (rule, _))| shard.holds(*nth) && only.is_none_or(|only| rule.contains(only)))
        .map(|(_, mutant)| mutant)
        .collect();
    ensure!(!mutants.is_empty(), "no mutant matches in this shard; {} lists them", mutants::FILE);
    let build = MutantBuild::build(&root, &all)?;
    if let Some(random) = random {
        return run_random(&build.copy, &mutants, random);
    }

    let checks: BTreeSet<&Check> = mutants.iter().map(|(_, mutant)| &mutant.noticed_by).collect();
    let checks: Vec<&Check> = checks.into_iter().collect();
    in_parallel(&checks, |check| {
        let detection = build.run_check(None, check)?;
        ensure!(detection.is_none(), "the unbroken node fails `{check}`: fix that first");
        Ok(())
    })?;

    println!("{:<24} {:<8} {:>6}  by", "rule", "result", "s");
    let caught = in_parallel(&mutants, |(rule, mutant)| {
        let began = Instant::now();
        let detection = build.run_check_with_retries(rule, &mutant.noticed_by)?;
        let (took, by) = (began.elapsed().as_secs_f64(), &mutant.noticed_by);
        match &detection {
            Some(detection) => println!("{rule:<24} caught   {took:>6.1}  {by}{}", detection.how()),
            None => {
                println!("{rule:<24} escaped  {took:>6.1}  {by}\n    breaks: {}", mutant.breaks);
            }
        }
        Ok(detection.is_some())
    })?;
    let count = caught.iter().filter(|caught| **caught).count();
    println!("{count} of {} mutants caught", mutants.len());
    Ok(count == mutants.len())
}

/// Applies a function to all items, with one thread for each core.
fn in_parallel<T: Sync, R: Send>(
    all: &[T],
    apply: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mine = std::iter::from_fn(|| all.get(next.fetch_add(1, Ordering::Relaxed)));
        mine.map(&apply).collect::<Result<Vec<R>>>()
    };
    thread::scope(|scope| {
        let workers = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        let mut done = Vec::with_capacity(all.len());
        for worker in workers {
            done.extend(worker.join().expect("a worker returns its errors")?);
        }
        Ok(done)
    })
}

/// A build of a copy of the workspace that contains all mutants.
struct MutantBuild {
    copy: Copy,
    /// The unit tests of its core.
    tests: PathBuf,
}

impl MutantBuild {
    fn build(root: &std::path::Path, mutants: &BTreeMap<String, Mutant>) -> Result<Self> {
        let began = Instant::now();
        let copy = Copy::new(root)?;
        copy.switch(mutants)?;
        copy.build().context("the workspace does not build with the mutants in it")?;
        let tests = copy.build_tests()?.context("the unit tests do not build")?;
        println!("built in {:.0} s", began.elapsed().as_secs_f64());
        Ok(Self { copy, tests })
    }

    /// Runs a check with the named mutant, or without a mutant. Returns the failure, if any.
    fn run_check(&self, mutant: Option<&str>, check: &Check) -> Result<Option<Detection>> {
        match check {
            Check::Netsim(arguments) => self.copy.detect(mutant, arguments, RUN_TIMEOUT),
            Check::UnitTests => {
                let failing = self.copy.failing_test(&self.tests, mutant, UNIT_TESTS_TIMEOUT)?;
                Ok(failing.map(|test| Detection::of(&test)))
            }
        }
    }

    /// The same, but a scenario is also retried with other seeds, with which the unbroken node passes.
    fn run_check_with_retries(&self, mutant: &str, check: &Check) -> Result<Option<Detection>> {
        let detection = self.run_check(Some(mutant), check)?;
        let Check::Netsim(arguments) = check else { return Ok(detection) };
        if detection.is_some() || arguments[0] != "run" {
            return Ok(detection);
        }
        for seed in 1..=OTHER_SEEDS {
            let seeded = ["--seed".to_owned(), seed.to_string()];
            let arguments = [&arguments[..], &seeded].concat();
            let detection = self.copy.detect(Some(mutant), &arguments, RUN_TIMEOUT)?;
            let Some(detection) = detection else { continue };
            if self.copy.detect(None, &arguments, RUN_TIMEOUT)?.is_none() {
                return Ok(Some(Detection { seed: Some((seed, seed + 1)), ..detection }));
            }
        }
        Ok(None)
    }
}

/// The random schedules to test the mutants with.
#[derive(Clone, Debug)]
pub struct Random {
    /// `campaign` and its arguments.
    pub campaign: Vec<String>,
    /// Also shrinks the first failing schedule of each mutant.
    pub shrink: bool,
}

/// Tests each mutant with random schedules, and prints how many seeds it took. Always returns true, because many
/// mutants need a specific scenario and are expected to escape.
fn run_random(copy: &Copy, mutants: &[(&String, &Mutant)], random: &Random) -> Result<bool> {
    println!("{:<24} {:>6} {:>6}  noticed", "rule", "seeds", "s");
    let (mut caught, mut shrunk) = (0, Vec::new());
    for (rule, _) in mutants {
        let began = Instant::now();
        let detection = copy.detect(Some(rule), &random.campaign, RUN_TIMEOUT)?;
        let took = began.elapsed().as_secs_f64();
        let Some(Detection { rule: by, seed, replay }) = detection else {
            println!("{rule:<24} {:>6} {took:>6.1}  escaped", "-");
            continue;
        };
        caught += 1;
        let summary = match random.shrink {
            true => ShrinkSummary::read(&copy.shrink(rule, &replay, SHRINK_BUDGET)?),
            false => None,
        };
        let suffix = summary.as_ref().map_or_else(String::new, ShrinkSummary::to_string);
        shrunk.extend(summary);
        let nth = seed.map_or(0, |(_, nth)| nth);
        println!("{rule:<24} {nth:>6} {took:>6.1}  {by}{suffix}");
    }
    println!(
        "{caught} of {} mutants noticed by `netsim {}`",
        mutants.len(),
        random.campaign.join(" ")
    );
    if !shrunk.is_empty() {
        let median = |of: fn(&ShrinkSummary) -> f64| {
            let mut all: Vec<f64> = shrunk.iter().map(of).collect();
            all.sort_by(f64::total_cmp);
            all[all.len() / 2]
        };
        println!(
            "shrunk {}: median from {} faults to {}, on {} boards, in {:.1} s",
            shrunk.len(),
            median(|less| less.before),
            median(|less| less.faults),
            median(|less| less.boards),
            median(|less| less.seconds)
        );
    }
    Ok(true)
}

/// The summary that `netsim shrink` prints.
struct ShrinkSummary {
    before: f64,
    faults: f64,
    boards: f64,
    seconds: f64,
}

impl ShrinkSummary {
    /// Reads `from 136 faults to 3, on 4 boards, in 97 runs and 3.6 s`.
    fn read(printed: &str) -> Option<Self> {
        let line = printed.lines().rev().find(|line| line.starts_with("from "))?;
        let mut numbers = line
            .split(|c: char| !c.is_ascii_digit() && c != '.')
            .filter_map(|word| word.parse::<f64>().ok());
        let (before, faults, boards) = (numbers.next()?, numbers.next()?, numbers.next()?);
        Some(Self { before, faults, boards, seconds: numbers.nth(1)? })
    }
}

impl std::fmt::Display for ShrinkSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { before, faults, boards, seconds } = self;
        write!(f, "; shrunk from {before} to {faults} faults on {boards} boards in {seconds} s")
    }
}

/// Runs a campaign, given as its arguments, on one mutant. True if the campaign noticed nothing.
///
/// # Errors
/// As [`run`]; or no mutant has that name.
pub fn hunt(name: &str, arguments: &[String]) -> Result<bool> {
    let root = workspace()?;
    let all = mutants::read(&root)?;
    let mutant = all
        .get(name)
        .with_context(|| format!("no mutant is called {name}; {} lists them", mutants::FILE))?;
    let copy = Copy::new(&root)?;
    copy.switch(&all)?;
    copy.build().context("the workspace does not build with the mutants in it")?;
    let began = Instant::now();
    let detection = copy.detect(Some(name), arguments, RUN_TIMEOUT)?;
    let took = began.elapsed().as_secs_f64();
    match &detection {
        Some(detection) => println!("{name}: caught in {took:.1} s{}", detection.how()),
        None => println!("{name}: escaped in {took:.1} s\n    breaks: {}", mutant.breaks),
    }
    Ok(detection.is_none())
}

fn workspace() -> Result<PathBuf> {
    let mut git = Command::new("git");
    git.args(["rev-parse", "--show-toplevel"]);
    let output =
        checked(&mut git).context("the exam needs the source: run it inside the repository")?;
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}
