//! The grid of `examples/papers/run 000-takeover`: the active loses power, for each interval of copies and each
//! timing of leases. Each run is one line of CSV.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hedgerow_core::base::promises::Preset;
use hedgerow_core::service::spec::{Commit, Fsync};
use hedgerow_netsim::distribution::LinkModel;
use hedgerow_netsim::time::{MILLI, Nanos, SECOND};

use crate::cases::ACTIVE_CRASHES;
use crate::trial::{self, Trial};
use crate::{SEEDS_PER_RUN, print_text, seconds};

/// One cell of the grid.
#[derive(Clone, Copy, Debug)]
struct Setting {
    /// None: the service has no write log.
    fsync: Option<Fsync>,
    every: Nanos,
    preset: Preset,
}

/// Prints `runs` runs of each cell.
///
/// # Errors
/// A rule was broken, or a takeover did not happen.
pub(crate) fn print(first_seed: u64, runs: usize) -> Result<()> {
    print_text(HEAD)?;
    let with_grace = |s| Preset { grace: Duration::from_secs(s), ..Preset::LAN };
    for fsync in [None, Some(Fsync::Standby)] {
        for every in EVERY_MS.map(|ms| ms * MILLI) {
            for preset in [Preset::LAN, with_grace(1), with_grace(3), Preset::SD, Preset::WAN] {
                let setting = Setting { fsync, every, preset };
                let seeds = (first_seed..).take(runs * SEEDS_PER_RUN);
                for line in seeds.filter_map(|seed| setting.line(seed).transpose()).take(runs) {
                    print_text(&line.with_context(|| format!("{setting:?}"))?)?;
                }
            }
        }
    }
    Ok(())
}

impl Setting {
    /// None if the mesh of this seed does not fit, see [`Trial::of`].
    fn line(self, seed: u64) -> Result<Option<String>> {
        let Self { fsync, every, preset } = self;
        let mut plan = trial::plan(seed, ACTIVE_CRASHES.boards, LinkModel::Lan, 0);
        plan.preset = preset;
        for service in &mut plan.services {
            (service.every, service.commit, service.fsync) = (every, Commit::Async, fsync);
        }
        let Some(trial) = Trial::of(plan)? else { return Ok(None) };
        let Some(run) = trial.run(0, &ACTIVE_CRASHES)? else { return Ok(None) };
        ensure!(run.findings.is_empty(), "seed {seed}: {:?}", run.findings);
        let lost = run.lost.with_context(|| format!("seed {seed}: no takeover"))?;
        Ok(Some(format!(
            "{},{},{},{},{seed},{},{},{},{}",
            if fsync.is_some() { "log" } else { "copies" },
            every as f64 / SECOND as f64,
            preset.lease.as_secs_f64(),
            preset.grace.as_secs_f64(),
            seconds(run.took),
            lost.writes,
            lost.synced,
            trial.bytes_per_second(),
        )))
    }
}

/// The intervals of copies. Each interval divides the time in which bytes are counted.
const EVERY_MS: [u64; 5] = [250, 1000, 2000, 5000, 10_000];

const HEAD: &str = "engine,every_s,lease_s,grace_s,seed,takeover_s,lost_writes,lost_synced_writes,\
                    message_bytes_per_s";
