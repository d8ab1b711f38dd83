//! The soak test. `docs/develop/soak.md` is the manual.

#![allow(clippy::unwrap_used, reason = "a panic fails the run")]

mod clients;
mod cluster;
mod nemesis;
mod page;
#[path = "../../cli/src/tools/experiment/results/plot.rs"]
mod plot;
mod record;
mod resources;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Parser, ValueEnum as _};

use crate::cluster::Cluster;
use crate::nemesis::{Fault, Nemesis};

/// Runs real applications on three weak boards, under faults, and checks each acknowledged write.
#[derive(Parser)]
struct Options {
    /// The program `hedgerow`
    #[arg(long)]
    program: PathBuf,
    /// Chooses the faults, their boards and their lengths
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// No fault begins after this time
    #[arg(long, default_value_t = 60)]
    minutes: u32,
    /// The size of the large volume
    #[arg(long, default_value_t = 5000)]
    megabytes: u64,
    /// Only these faults
    #[arg(long, value_delimiter = ',')]
    only: Vec<Fault>,
    /// The folder for the page and the logs [default: target/soak/SEED]
    #[arg(long)]
    out: Option<PathBuf>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let out = options.out.clone().unwrap_or(format!("target/soak/{}", options.seed).into());
    fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    let program = options.program.canonicalize().context("cannot find the program")?;
    let has_name = program.to_string_lossy().contains(resources::PROGRAM);
    ensure!(has_name, "name the program `{}`, so that its processes are found", resources::PROGRAM);
    let mut cluster = Cluster::new(&program, options.megabytes, &out)?;
    // The test kit panics at a timeout. The page is most useful then.
    let result = catch_unwind(AssertUnwindSafe(|| run(&mut cluster, &options)));
    if let Err(error) = result.unwrap_or_else(|_| Err(anyhow!("the test kit has panicked"))) {
        cluster.record.fail(format!("{error:#}"));
    }
    let record = cluster.finish();
    let page = out.join("index.html");
    fs::write(&page, page::render(&record, options.seed))?;
    println!("{}\n{}", page::summary(&record), page.display());
    ensure!(record.failures.is_empty(), "{}", record.failures.join("\n"));
    Ok(())
}

fn run(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let photos = cluster.install(options.megabytes)?;
    let mut nemesis = Nemesis::new(options.seed, &options.only);
    while cluster.record.now() < f64::from(options.minutes) * 60.0 {
        nemesis.run_round(cluster)?;
        cluster.audit()?;
    }
    let mut untried = Fault::value_variants().to_vec();
    untried.retain(|fault| cluster.record.rounds.iter().all(|it| it.fault != *fault));
    cluster.record.note(format!("faults that were not tried: {untried:?}"));
    cluster.last_audit(&photos)
}
