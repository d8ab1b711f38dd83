//! Counts the needless takeovers and the pauses of a service on boards that stall, with the presets `auto` and `wan`.
//!
//! ```text
//! cargo run --release -p hedgerow-netsim --features measure --example calm
//! ```
//!
//! simulates a week of Wi-Fi. No board fails, so each takeover is needless. Both presets get the same stalls: in half of
//! them the packets of a board wait, and in the others its agent does not run. Their lengths are modelled, not measured:
//! half of them take at most twice the shortest time, a quarter up to four times, and so on.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Result, ensure};
use clap::Parser;
use hedgerow_netsim::observe::{Observation, SimEvent, Watcher};
use hedgerow_netsim::seed::{Purpose, Stream};
use hedgerow_netsim::service::ServiceEvent;
use hedgerow_netsim::time::{Nanos, SECOND};
use hedgerow_netsim::{campaign, scenario};

const SHORTEST_STALL_MS: f64 = 100.0;
/// The mesh has formed by then, and the service is protected.
const SETTLED_MS: u64 = 30_000;

/// Counts needless takeovers and pauses in simulation.
#[derive(Parser)]
struct Options {
    /// The simulated time, up to 240 hours.
    #[arg(long, default_value_t = 168)]
    hours: u64,
    /// Lost packets, per cent.
    #[arg(long, default_value_t = 5)]
    loss: u8,
    /// How often the active, the standby or the master stalls in an hour.
    #[arg(long, default_value_t = 18, value_parser = clap::value_parser!(u64).range(1..=600))]
    stalls: u64,
    /// The longest stall, milliseconds.
    #[arg(long, default_value_t = 8000)]
    longest: u64,
    /// The presets to compare.
    #[arg(long, value_delimiter = ',', default_value = "wan,auto")]
    preset: Vec<String>,
    /// Chooses the stalls and the lost packets.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The times in which the service did not run.
#[derive(Default)]
struct Outages {
    since: Option<Nanos>,
    /// The lengths of those after which the same process has continued.
    pauses: Vec<Nanos>,
    /// The lengths of those that have ended with a new process.
    restarts: Vec<Nanos>,
    /// When each process has begun.
    starts: Vec<Nanos>,
}

struct Recorder(Rc<RefCell<Outages>>);

impl Watcher for Recorder {
    fn see(&mut self, seen: &Observation<'_>) {
        let SimEvent::Service(event) = seen.what else { return };
        let Outages { since, pauses, restarts, starts } = &mut *self.0.borrow_mut();
        match event {
            ServiceEvent::Sleeps { .. } => *since = Some(seen.at),
            ServiceEvent::Wakes { .. } => pauses.extend(since.take().map(|it| seen.at - it)),
            ServiceEvent::Begins { .. } => {
                restarts.extend(since.take().map(|it| seen.at - it));
                starts.push(seen.at);
            }
            _ => {}
        }
    }
}

fn main() -> Result<()> {
    let options = Options::parse();
    for preset in &options.preset {
        let (text, stalls) = options.scenario(preset)?;
        let plan = scenario::parse(Path::new("calm.toml"), &text)?;
        let outages = Rc::new(RefCell::new(Outages::default()));
        let outcome = campaign::run(&plan, Some(Box::new(Recorder(outages.clone()))));
        ensure!(outcome.findings.is_empty(), "{preset}: {:?}", outcome.findings);
        let Outages { pauses, restarts, starts, .. } = outages.take();
        let seconds = |all: &[Nanos]| all.iter().sum::<Nanos>() as f64 / SECOND as f64;
        println!(
            "{preset}: {} needless takeovers, {:.1} s in all; {} further pauses, {:.1} s in all",
            outcome.deeds.takeovers,
            seconds(&restarts),
            pauses.len(),
            seconds(&pauses)
        );
        let cause = |at: Nanos| stalls.range(..=at / (SECOND / 1000)).next_back().map(|it| *it.1);
        println!("  after stalls of {:?} ms", Vec::from_iter(starts.into_iter().filter_map(cause)));
    }
    Ok(())
}

impl Options {
    /// Also returns the begin and the length of each stall, milliseconds.
    fn scenario(&self, preset: &str) -> Result<(String, BTreeMap<u64, u64>)> {
        let mut stalls = BTreeMap::new();
        let Self { hours, loss, seed, .. } = self;
        let mut text = format!(
            "about = 'stalls'\nnodes = 3\nseed = {seed}\nlink = 'lan'\npreset = '{preset}'\nloss = {loss}\n\
             states = 'names'\nhorizon = '{}m'\n\
             [[service]]\nname = 'kv'\nat = '10s'\nevery = '60s'\ncommit = 'async'\n",
            hours * 60
        );
        let (mut random, period_ms) =
            (Stream::new(*seed, Purpose::Faults, 0, 0), 3_600_000 / self.stalls);
        // One stall in each period, so that no two overlap.
        for period in 0..(hours * self.stalls).saturating_sub(1) {
            let ms = ((SHORTEST_STALL_MS / (1.0 - random.unit())) as u64).min(self.longest);
            let at =
                SETTLED_MS + period * period_ms + random.below(period_ms.saturating_sub(ms).max(1));
            // A takeover changes the roles. With numbers of boards, the two presets would then meet other stalls.
            let role = random.pick(&["active", "standby", "master"]);
            let kind = random.pick(&["clog", "pause"]);
            stalls.insert(at, ms);
            writeln!(
                text,
                "[[fault]]\nat = '{at}ms'\nfor = '{ms}ms'\ndo = '{kind}'\nnode = '{role}'"
            )?;
        }
        Ok((text, stalls))
    }
}
