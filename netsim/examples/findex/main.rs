//! The jobs of the Findex paper on its thirteen boards: Hedgerow's placement beside a model of plain YARN. It prints CSV.
//!
//! `cargo run --release -p hedgerow-netsim --example findex`; `-- --quick` takes one seed. `examples/papers/run 004-boards`
//! sets the result beside the paper's values.
//!
//! The real nodes decide where Hedgerow's tasks start. The baselines and the time of a task are modelled, see [`constants`].

mod cluster;
mod constants;
mod job;
#[cfg(test)]
mod tests;

use std::io::{self, Write};

use anyhow::{Context, Result, bail};

use crate::cluster::{BASELINES, Classes, Mix, Slots, hedgerow};
use crate::constants::{CHUNKS_MB, CPU_FACTORS, GIGABYTES, REDUCERS, TERASORT, WORDCOUNT};
use crate::job::Job;

/// A seed breaks ties between boards that a scheduler ranks equal. Each reported time is the mean over this number of
/// seeds.
const SEEDS: u64 = 8;

fn main() -> Result<()> {
    let count = match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => SEEDS,
        [option] if option == "--quick" => 1,
        _ => bail!("give no argument, or `--quick` for one seed in place of {SEEDS}"),
    };
    let mut out = io::BufWriter::new(io::stdout().lock());
    let baselines = BASELINES.map(|it| it.name).join(",");
    writeln!(
        out,
        "pi_5,rockpro64,odroid_xu4,cpu_factor,program,chunk_mb,gigabytes,reducers,hedgerow,scenario_2,{baselines}"
    )?;
    for (number, mix) in (0..).zip(Mix::all()) {
        let seeds = number * SEEDS..number * SEEDS + count;
        write_mix(&mut out, mix, seeds).with_context(|| format!("{mix:?}"))?;
    }
    Ok(out.flush()?)
}

/// One row for each job, with its seconds under each scheduler.
fn write_mix(out: &mut impl Write, mix: Mix, seeds: std::ops::Range<u64>) -> Result<()> {
    let workers = mix.workers();
    let mut schedulers: Vec<Vec<Slots>> = Vec::new();
    for classes in [Classes::Measured, Classes::Alike] {
        let each = seeds.clone().map(|seed| hedgerow(&workers, classes, seed));
        schedulers.push(each.collect::<Result<_>>()?);
    }
    schedulers
        .extend(BASELINES.map(|it| seeds.clone().map(|seed| it.slots(&workers, seed)).collect()));
    let Mix { pi_5, rockpro64, odroid_xu4 } = mix;
    for job in jobs() {
        let Job { program, chunk_mb, gigabytes, reducers, cpu_factor } = job;
        write!(out, "{pi_5},{rockpro64},{odroid_xu4},{cpu_factor},{}", program.name)?;
        write!(out, ",{chunk_mb},{gigabytes},{reducers}")?;
        for samples in &schedulers {
            let sum: f64 = samples.iter().map(|slots| job.seconds(&workers, slots)).sum();
            write!(out, ",{:.2}", sum / samples.len() as f64)?;
        }
        writeln!(out)?;
    }
    Ok(())
}

fn jobs() -> Vec<Job> {
    let mut jobs = Vec::new();
    for cpu_factor in CPU_FACTORS {
        for program in [TERASORT, WORDCOUNT] {
            for chunk_mb in CHUNKS_MB {
                for gigabytes in GIGABYTES {
                    let job = |reducers| Job { program, chunk_mb, gigabytes, reducers, cpu_factor };
                    jobs.extend(REDUCERS.map(job));
                }
            }
        }
    }
    jobs
}
