//! netsim: the production node of Hedgerow, in virtual time, under faults.

use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Parser, Subcommand};
use hedgerow_netsim::campaign::{self, Campaign};
use hedgerow_netsim::exam::sampled::{self, Sample};
use hedgerow_netsim::exam::{self, Shard};
use hedgerow_netsim::observe::{Finding, Watcher};
use hedgerow_netsim::plan::Outcome;
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::replay::Replay;
use hedgerow_netsim::report::Report;
use hedgerow_netsim::scenario::{self, BOARDS_MAX};
use hedgerow_netsim::shrink::{self, Shrunk};
use hedgerow_netsim::swarm::{Family, Schedule};
use hedgerow_netsim::time::{SECOND, Seconds};
use hedgerow_netsim::timeline::Timeline;
use hedgerow_netsim::{figures, flight, golden, stats};

/// Like `println`, but a closed pipe (`netsim … | head`) causes no panic, and a full disk ends the program
/// with exit code 2.
macro_rules! outln {
    ($($text:tt)*) => { print_line(format_args!($($text)*)) };
}

fn print_line(text: std::fmt::Arguments<'_>) {
    let written = writeln!(std::io::stdout(), "{text}");
    if let Err(error) = written.map_err(|error| (error.kind(), error))
        && error.0 != std::io::ErrorKind::BrokenPipe
    {
        eprintln!("netsim: cannot write the output: {}", error.1);
        std::process::exit(2);
    }
}

/// Runs the production node of Hedgerow in virtual time, under faults.
///
/// Exits with 0 if all is well, 1 if a rule was broken, 2 if it could not run.
#[derive(Parser)]
#[command(name = "netsim", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one scenario file.
    Run {
        /// A file, or the name of one in netsim/scenarios.
        scenario: String,
        /// Uses this seed instead of the file's.
        #[arg(long)]
        seed: Option<u64>,
        /// Runs once for each of these seeds, without the last one, such as 0..20.
        #[arg(long, value_parser = seeds, conflicts_with = "seed")]
        seeds: Option<Range<u64>>,
        /// Prints one line of JSON for each run.
        #[arg(long, conflicts_with = "timeline")]
        json: bool,
        #[command(flatten)]
        show: Show,
    },
    /// Runs random schedules of faults, one for each seed.
    Campaign {
        /// The seeds, without the last one.
        #[arg(long, default_value = "0..1000", value_parser = seeds)]
        seeds: Range<u64>,
        /// Starts no new run after this time, such as 60s.
        #[arg(long, value_parser = budget)]
        budget: Option<Duration>,
        /// Number of boards in every run. By default each seed draws it: 3 to 7, and 8 to 14 in one of ten
        /// runs.
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(BOARDS_MAX)))]
        nodes: Option<BoardIndex>,
        /// swarm: each seed draws another mix of faults. chaos: ten minutes with all kinds of faults. fsync: swarm with the
        /// write log. scale: swarm with services that scale. power: as scale, and boards sleep, wake and are cycled.
        /// sick: swarm with sick disks, old images and clones. topics: swarm with streams of messages.
        /// followers: services with three copies. pair: two boards, mostly with a witness.
        #[arg(long, default_value = "swarm", value_parser = schedule)]
        schedule: Family,
        /// Continues after a failure.
        #[arg(long)]
        keep_going: bool,
        /// Runs every seed twice and compares the trace hashes.
        #[arg(long)]
        twice: bool,
        /// Breaks this rule of the node first, in a copy of the code, and says which seed notices it. Exits with
        /// 1 then.
        #[arg(long, conflicts_with_all = ["budget", "keep_going", "twice"])]
        mutant: Option<String>,
    },
    /// Repeats a run: a failure by the line that it printed, a scenario, or a recording of a real board.
    Replay {
        /// Such as 'swarm/1 nodes=5 seed=42', a file that `hedgerow up --record FILE` wrote, or a scenario.
        line: String,
        #[command(flatten)]
        show: Show,
    },
    /// Makes a failing run as small as possible, and prints it as a scenario file.
    Shrink {
        /// Such as 'swarm/1 nodes=5 schedule=chaos seed=42', or a scenario.
        line: String,
        /// Stops after this time and prints the smallest run that was found so far, such as 60s.
        #[arg(long, default_value = "120s", value_parser = budget)]
        budget: Duration,
        /// Writes the scenario into this file instead of printing it.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Draws a run as one HTML file that needs no network.
    Report {
        /// A replay line, such as 'swarm/1 nodes=5 seed=42', or a scenario, by its name or file.
        run: String,
        /// The file to write. By default a file in the current folder, named after the run.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Compares the trace hashes of some runs with those in netsim/golden.txt.
    Golden {
        /// Writes the current hashes into that file instead.
        #[arg(long)]
        write: bool,
    },
    /// Breaks each rule of the protocol once and checks that this is noticed.
    Exam(Exam),
    /// Runs the real program behind real NATs, in network namespaces. Needs root.
    Lab(hedgerow_lab::experiments::Arguments),
    /// Spreads a signed release, and prints the time and the traffic.
    Updates(hedgerow_netsim_updates::Arguments),
    /// Runs maps, leaders and queues under random faults, one schedule for each seed.
    Messaging {
        /// The seeds, without the last one.
        #[arg(long, default_value = "0..2000", value_parser = seeds)]
        seeds: Range<u64>,
        #[command(flatten)]
        arguments: hedgerow_netsim_messaging::Arguments,
    },
}

#[derive(clap::Args)]
struct Exam {
    /// Only rules whose name contains this.
    #[arg(long)]
    only: Option<String>,
    /// Lets random schedules notice each, swarm or chaos, instead of what its file names.
    #[arg(long, value_parser = schedule)]
    schedule: Option<Family>,
    /// Which seeds, the second one excluded.
    #[arg(long, default_value = "0..1000", value_parser = seeds, requires = "schedule")]
    seeds: Range<u64>,
    /// For each mutant begins no new run after this long.
    #[arg(long, default_value = "60s", requires = "schedule", value_parser = span)]
    budget: String,
    /// Makes the first failure of each as small as possible.
    #[arg(long, requires = "schedule")]
    shrink: bool,
    /// Takes a sample of generated mutants instead: the file is what `cargo mutants --list --json` wrote. Each meets
    /// the unit tests of the core, all scenarios and 20 s of random schedules. Exits with 1 if fewer than 90 % of those
    /// that build are caught.
    #[arg(long, value_name = "FILE", conflicts_with = "schedule")]
    generated: Option<PathBuf>,
    /// How many of them.
    #[arg(long, default_value_t = 60, requires = "generated")]
    sample: usize,
    /// Which ones: a seed draws the same ones again.
    #[arg(long, default_value_t = 7, requires = "generated")]
    seed: u64,
    /// Only this part of the mutants, 1/4 to 4/4 for instance. Those that run at once each need a CARGO_TARGET_DIR.
    #[arg(long, default_value = "1/1")]
    shard: Shard,
    /// Keeps what became of each in this file, and tries none that is in it already. Files of several shards may be
    /// put together.
    #[arg(long, value_name = "FILE", requires = "generated")]
    results: Option<PathBuf>,
}

#[derive(clap::Args)]
struct Show {
    /// Prints what happens, one line each.
    #[arg(long)]
    timeline: bool,
    /// With --timeline: also prints probes, commands and fsyncs.
    #[arg(long, requires = "timeline")]
    all: bool,
}

fn main() -> ExitCode {
    match execute(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("netsim: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Executes the command. Returns true if no check failed.
fn execute(command: Command) -> Result<bool> {
    match command {
        Command::Run { scenario, seed, seeds, json, show } => {
            let file = find_scenario(&scenario)?;
            let run = |seed| {
                let replay = Replay::scenario(file.clone(), seed);
                if json { run_as_json(&replay) } else { run_one(&replay, &show) }
            };
            seeds.map_or_else(|| run(seed), |seeds| run_seeds(seeds, json, |it| run(Some(it))))
        }
        Command::Replay { line, show } if flight::is_recording(Path::new(&line)) => {
            replay_recording(Path::new(&line), &show)
        }
        Command::Replay { line, show } => run_one(&named(&line)?, &show),
        Command::Campaign { seeds, nodes, schedule, mutant: Some(mutant), .. } => {
            let seeds = format!("{}..{}", seeds.start, seeds.end);
            let args = ["campaign", "--seeds", &seeds, "--schedule", schedule.name()];
            let mut args = args.map(str::to_owned).to_vec();
            args.extend(nodes.map(|nodes| format!("--nodes={nodes}")));
            exam::hunt(&mutant, &args)
        }
        Command::Campaign { seeds, budget, nodes, schedule, keep_going, twice, mutant: None } => {
            let (family, schedule) = (schedule, Schedule::default());
            let campaign = Campaign { seeds, nodes, schedule, budget, keep_going, twice };
            let summary = campaign.run_family(family, print_failure);
            outln!("{}", summary.text());
            if summary.runs == 0 {
                bail!("no run was made: give a longer --budget or more --seeds");
            }
            let missing = summary.missing_marks();
            if !missing.is_empty() {
                outln!("FAILED marks never reached: {}", missing.join(", "));
            }
            Ok(summary.failures.is_empty() && missing.is_empty())
        }
        Command::Shrink { line, budget, out } => shrink(&named(&line)?, budget, out.as_deref()),
        Command::Report { run, out } => report(&run, out),
        Command::Golden { write } => golden(write),
        Command::Exam(arguments) => examine(arguments),
        Command::Lab(arguments) => arguments.run(),
        Command::Updates(arguments) => Ok(print_report(&arguments.run())),
        Command::Messaging { seeds, arguments } => Ok(print_report(&arguments.run(seeds))),
    }
}

/// Returns true if no check failed.
fn print_report(result: &Result<String, String>) -> bool {
    let (Ok(report) | Err(report)) = result;
    outln!("{report}");
    result.is_ok()
}

/// Runs the mutation tests. Returns true if enough mutants were detected.
fn examine(arguments: Exam) -> Result<bool> {
    let Exam { only, schedule, seeds, budget, shrink, shard, .. } = arguments;
    if let Some(list) = arguments.generated {
        let Exam { sample: size, seed, results, .. } = arguments;
        return sampled::run(&Sample { list, size, seed, shard, results }, only.as_deref());
    }
    let campaign = |schedule: Family| {
        let seeds = format!("{}..{}", seeds.start, seeds.end);
        let (kind, limit) = (schedule.name(), budget.as_str());
        let args = ["campaign", "--seeds", &seeds, "--schedule", kind, "--budget", limit];
        exam::Random { campaign: args.map(str::to_owned).to_vec(), shrink }
    };
    exam::run(only.as_deref(), shard, schedule.map(campaign).as_ref())
}

/// Replays a recording. True if the core behaved as recorded.
fn replay_recording(file: &Path, show: &Show) -> Result<bool> {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let to = show.timeline.then_some(&mut out as &mut dyn Write);
    let flight = flight::replay(file, to, show.all)?;
    drop(out);
    let seconds = Seconds(flight.lasted);
    outln!("{}: {} calls in {seconds} s, {} effects", file.display(), flight.calls, flight.effects);
    if flight.torn > 0 {
        outln!("  its last {} bytes are an incomplete call: the board stopped there", flight.torn);
    }
    let Some(call) = flight.differs else {
        outln!("  every call had the same effects as recorded");
        return Ok(true);
    };
    outln!("FAILED call {call} had other effects than recorded");
    let (was, is) = (&flight.version, hedgerow_core::interface::recording::VERSION);
    match was == is {
        true => outln!(
            "  if another commit of version {is} recorded this file, replay it with that commit"
        ),
        false => outln!(
            "  version {was} recorded this file, and this is version {is}: replay it with version {was}"
        ),
    }
    Ok(false)
}

fn golden(write: bool) -> Result<bool> {
    let file = golden::file()?;
    if write {
        std::fs::write(&file, golden::renewed(&file)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
        return Ok(true);
    }
    let changed = golden::changed(&file)?;
    for golden::Changed { line, was, is } in &changed {
        outln!("FAILED {line}: the hash is {is}, and the file has {was}");
    }
    if !changed.is_empty() {
        outln!("if you changed the core or the simulator on purpose, run: netsim golden --write");
    }
    Ok(changed.is_empty())
}

/// Shrinks a failing run and returns false. Returns true if the run does not fail.
fn shrink(replay: &Replay, budget: Duration, out: Option<&Path>) -> Result<bool> {
    if let Some(folder) = out.and_then(Path::parent).filter(|folder| !folder.as_os_str().is_empty())
        && !folder.is_dir()
    {
        bail!("{} is not a folder, so the scenario cannot be written there", folder.display());
    }
    let Some(shrunk) = shrink::shrink(&replay.plan()?, budget) else {
        outln!("nothing to shrink: this run breaks no rule");
        return Ok(true);
    };
    let Shrunk { plan, finding, faults_before, runs, took, minimal } = shrunk;
    let about = format!("{}: {}", finding.rule, finding.text);
    let text = scenario::text(&plan, &about);
    match out {
        Some(file) => std::fs::write(file, text)
            .with_context(|| format!("cannot write {}", file.display()))?,
        None => outln!("{text}"),
    }
    let boards = shrink::present(&plan).len();
    outln!(
        "from {faults_before} faults to {}, on {boards} boards, in {runs} runs and {:.1} s{}",
        plan.schedule.len(),
        took.as_secs_f64(),
        if minimal { "" } else { "; the time was over; a longer --budget may find a smaller run" }
    );
    print_failure(&Replay::explicit(plan), &[finding]);
    Ok(false)
}

/// False if a rule was broken.
fn report(run: &str, out: Option<PathBuf>) -> Result<bool> {
    let replay = named(run)?;
    let Report { html, outcome } = Report::of(&replay)?;
    let out = out.unwrap_or_else(|| {
        let about = outcome.findings.first().map_or("all-held", |finding| finding.rule);
        PathBuf::from(format!("report-{about}-{}.html", &trace(&outcome)[..8]))
    });
    std::fs::write(&out, &html).with_context(|| format!("cannot write {}", out.display()))?;
    if !outcome.findings.is_empty() {
        print_failure(&replay, &outcome.findings);
    }
    outln!("wrote {}, {} kB: open it in a browser", out.display(), html.len().div_ceil(1000));
    Ok(outcome.findings.is_empty())
}

fn trace(outcome: &Outcome) -> String {
    blake3::Hash::from(outcome.trace).to_hex()[..16].to_owned()
}

/// Continues after a failure. Returns true if all runs have passed.
fn run_seeds(seeds: Range<u64>, json: bool, run: impl Fn(u64) -> Result<bool>) -> Result<bool> {
    let (count, mut passed) = (seeds.end - seeds.start, 0);
    for seed in seeds {
        if !json {
            outln!("seed {seed}");
        }
        passed += u64::from(run(seed)?);
    }
    if !json {
        outln!("{passed} of {count} seeds passed");
    }
    Ok(passed == count)
}

fn run_as_json(replay: &Replay) -> Result<bool> {
    let plan = replay.plan()?;
    let (outcome, figures) = figures::run(&plan, None);
    outln!("{}", figures.json(replay, &plan, &outcome));
    Ok(outcome.findings.is_empty())
}

fn run_one(replay: &Replay, show: &Show) -> Result<bool> {
    let plan = replay.plan()?;
    let watcher: Option<Box<dyn Watcher>> =
        if show.timeline { Some(Box::new(Timeline::stdout(show.all))) } else { None };
    let cpu = campaign::cpu_time();
    let (outcome, figures) = figures::run(&plan, watcher);
    let cpu = campaign::cpu_time().saturating_sub(cpu);
    print_outcome(&plan.name, &outcome, cpu);
    figures.lines().iter().for_each(|line| outln!("  {line}"));
    if plan.heal_at.is_some() && outcome.settled_after.is_none() && outcome.findings.is_empty() {
        outln!(
            "  the run ends too soon after `heal` to judge whether all boards agree after the faults"
        );
    }
    if !outcome.findings.is_empty() {
        print_failure(replay, &outcome.findings);
    }
    Ok(outcome.findings.is_empty())
}

fn print_outcome(name: &str, outcome: &Outcome, cpu: Duration) {
    let node_seconds = outcome.node_time / SECOND;
    outln!(
        "{name}: {} virtual seconds, {} messages, {} bytes per node and second, trace {}",
        Seconds(outcome.ended),
        outcome.messages,
        outcome.bytes / node_seconds.max(1),
        trace(outcome)
    );
    for (fault, injected, effective) in outcome.tally.lines() {
        outln!("  {fault}: {injected} injected, {effective} felt");
    }
    if let Some(after) = outcome.settled_after {
        outln!("  all boards agreed {} s after the faults", Seconds(after));
    }
    if let Some(text) = stats::outside(&outcome.deeds.outside) {
        outln!("  {text}");
    }
    if outcome.deeds.bereft {
        outln!("  too many voters were lost for ever, so nobody can be elected");
    }
    let node_hours = node_seconds as f64 / 3600.0;
    let cpu = cpu.as_secs_f64();
    if cpu >= 0.1 {
        outln!("  {cpu:.1} s of CPU: {:.1} node-hours per CPU-second", node_hours / cpu);
    }
}

fn print_failure(replay: &Replay, findings: &[Finding]) {
    for finding in findings {
        let who = finding.board.map_or_else(String::new, |board| format!(" n{board}"));
        outln!("FAILED {} at {} s:{who} {}", finding.rule, Seconds(finding.at), finding.text);
    }
    outln!("replay: netsim replay '{replay}' --timeline");
}

/// The number of similar scenario names that an error message shows.
const SIMILAR_SHOWN: usize = 8;

/// Finds a run by its replay line, its scenario file or its name in netsim/scenarios.
fn named(run: &str) -> Result<Replay> {
    let is_line = ["swarm/", "scenario/", "plan/"].iter().any(|head| run.starts_with(head))
        || run.contains(char::is_whitespace);
    match is_line && !Path::new(run).is_file() {
        true => run.parse(),
        false => Ok(Replay::scenario(find_scenario(run)?, None)),
    }
}

fn find_scenario(name: &str) -> Result<PathBuf> {
    let as_path = Path::new(name);
    if as_path.is_file() {
        return Ok(as_path.to_owned());
    }
    if as_path.exists() && !name.is_empty() {
        bail!("{name} is not a file: give a scenario file, or the name of one in netsim/scenarios");
    }
    let folder =
        ["netsim/scenarios", "scenarios", concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios")]
            .into_iter()
            .map(Path::new)
            .find(|folder| folder.is_dir())
            .with_context(|| {
                format!("there is no file {name}, and no folder netsim/scenarios here")
            })?;
    for name in [name, without_code(name)] {
        let file = folder.join(name).with_extension("toml");
        if file.is_file() {
            return Ok(file);
        }
    }
    let mut known: Vec<String> = std::fs::read_dir(folder)
        .with_context(|| format!("cannot list {}", folder.display()))?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
        .filter_map(|path| Some(path.file_stem()?.to_string_lossy().into_owned()))
        .collect();
    known.sort();
    let mut similar: Vec<&str> =
        known.iter().map(String::as_str).filter(|known| known.contains(name)).collect();
    similar.extend(scenario::nearest(name, known.iter().map(String::as_str)));
    similar.truncate(SIMILAR_SHOWN);
    match similar[..] {
        [] => bail!("there is no scenario {name}: {} has {}", folder.display(), known.len()),
        _ => bail!("there is no scenario {name}; did you mean {}?", similar.join(", ")),
    }
}

/// Strips a prefix such as `s3-` from `s3-former-standby`, because scripts may use scenario names with such a code.
fn without_code(name: &str) -> &str {
    let is_code = |code: &str| {
        code.strip_prefix(['s', 'l']).is_some_and(|number| number.parse::<u8>().is_ok())
    };
    name.split_once('-').filter(|(code, _)| is_code(code)).map_or(name, |(_, rest)| rest)
}

fn seeds(text: &str) -> Result<Range<u64>> {
    let (from, to) = text
        .split_once("..")
        .and_then(|(from, to)| Some((from.parse().ok()?, to.parse().ok()?)))
        .ok_or_else(|| {
            anyhow!("give the first seed and the one after the last, such as 0..1000")
        })?;
    if from >= to {
        bail!("{from}..{to} holds no seed");
    }
    Ok(from..to)
}

fn schedule(text: &str) -> Result<Family> {
    Family::named(text).with_context(|| {
        format!("{text}: the schedules are swarm, chaos, fsync, scale, power, sick, topics, followers and pair")
    })
}

/// Checks the time, and returns the text as it was given.
fn span(text: &str) -> Result<String> {
    budget(text).map(|_| text.to_owned())
}

fn budget(text: &str) -> Result<Duration> {
    scenario::nanos(text)
        .map(Duration::from_nanos)
        .ok_or_else(|| anyhow!("give a time as a number and a unit, such as 60s or 10m"))
}
