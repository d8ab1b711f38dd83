//! `hedgerow trial`: repeats one step of the demo to measure it.
//!
//! The mesh and the service are started once. After each run the dead board is started again, and the next run begins
//! when the mesh has recovered. All choices follow from the printed seed. Each run prints one line to standard error,
//! and the summary goes to standard output.

mod deaths;
mod moves;
mod pauses;
mod restarts;

use std::time::Duration;

use serde::Serialize;

use super::args::{MeshArgs, TrialKind};
use super::caller::ledger::Ack;
use super::session::{Load, Session};
use super::{script, steps};
use crate::base::exit::{Failure, Outcome};
use crate::base::text;
use crate::tools::demo;

/// Enough connections to have several writes in progress at any moment: some hundred writes a second.
const LOAD: Load = Load { connections: 16, every: Duration::from_millis(40) };
/// At a lower write rate, a measurement of losses is not meaningful.
const WRITES_PER_SECOND_MIN: u64 = 200;

/// The results of a trial.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Summary {
    /// The measurement.
    pub(crate) trial: String,
    /// The preset of the leases.
    pub(crate) preset: &'static str,
    /// When writes were acknowledged.
    pub(crate) commit: &'static str,
    /// The number of boards.
    pub(crate) nodes: u16,
    /// The seed of the random choices.
    pub(crate) seed: u64,
    /// The number of runs.
    pub(crate) runs: u32,
    /// Whether every check passed in every run.
    pub(crate) held: bool,
    /// The failed checks.
    pub(crate) not_held: Vec<String>,
    /// The metrics, by name.
    #[serde(rename = "figures")]
    pub(crate) metrics: Vec<Metric>,
}

/// One metric over all runs.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Metric {
    /// The name, with the unit at its end.
    pub(crate) name: &'static str,
    /// How many values there are.
    pub(crate) count: usize,
    /// The median.
    pub(crate) median: u64,
    /// The 95th percentile.
    pub(crate) p95: u64,
    /// The 99th percentile.
    pub(crate) p99: u64,
    /// The largest.
    pub(crate) max: u64,
    /// The sum.
    pub(crate) sum: u64,
}

impl Metric {
    /// The metric of these values.
    fn new(name: &'static str, mut values: Vec<u64>) -> Self {
        values.sort_unstable();
        let at = |percent: usize| {
            let rank = (values.len() * percent).div_ceil(100).max(1);
            values.get(rank - 1).copied().unwrap_or(0)
        };
        let (median, p95, p99) = (at(50), at(95), at(99));
        let (max, sum) = (values.last().copied().unwrap_or(0), values.iter().sum());
        Self { name, count: values.len(), median, p95, p99, max, sum }
    }
}

impl Summary {
    /// Adds a metric, unless there are no values.
    fn metric(&mut self, name: &'static str, values: Vec<u64>) {
        if !values.is_empty() {
            self.metrics.push(Metric::new(name, values));
        }
    }

    /// Records and prints a failed check.
    fn fails(&mut self, what: String) {
        eprintln!("FAILED: {what}");
        self.not_held.push(what);
    }

    /// Adds the settings of the trial.
    pub(super) fn seal(
        mut self,
        seed: u64,
        kind: TrialKind,
        args: &MeshArgs,
        failed: Vec<String>,
    ) -> Self {
        self.trial = format!("{kind:?}").to_lowercase();
        self.preset = args.preset.preset().name;
        self.commit = args.commit.name();
        (self.nodes, self.seed) = (args.nodes, seed);
        self.not_held.extend(failed);
        self.held = self.not_held.is_empty() && self.runs > 0;
        self
    }
}

/// How much the client writes.
pub(super) fn load(kind: TrialKind) -> Load {
    match kind {
        // Few connections, because only the time of the first answer counts there.
        TrialKind::Takeover | TrialKind::Pause => {
            Load { connections: 4, every: Duration::from_millis(50) }
        }
        TrialKind::Commit | TrialKind::Move | TrialKind::Restarts => LOAD,
    }
}

/// Runs the trial.
///
/// # Errors
/// A run could not be tried.
pub(super) async fn run_steps(
    session: &mut Session,
    kind: TrialKind,
    runs: u32,
) -> Outcome<Summary> {
    let begun = script::form_mesh(session).await?
        && steps::voters_again(session).await?
        && steps::begin(session).await?
        && demo::deaths::healthy(session).await?;
    if !begun {
        return Err(Failure::failed("the mesh did not start, so nothing was measured"));
    }
    let mut summary = Summary::default();
    match kind {
        TrialKind::Takeover => deaths::takeover(session, runs, &mut summary).await?,
        TrialKind::Commit => deaths::commit(session, runs, &mut summary).await?,
        TrialKind::Move => moves::moves(session, runs, &mut summary).await?,
        TrialKind::Pause => pauses::pauses(session, runs, &mut summary).await?,
        TrialKind::Restarts => restarts::restarts(session, runs, &mut summary).await?,
    }
    Ok(summary)
}

/// The summary as a table.
pub(super) fn to_text(summary: &Summary) -> String {
    let Summary { trial, preset, commit, nodes, seed, runs, .. } = summary;
    let mut text = format!(
        "trial {trial}: {runs} runs, {nodes} boards, preset {preset}, commit {commit}, seed {seed}\n\
         {:<28} {:>6} {:>8} {:>8} {:>8} {:>8}\n",
        "", "count", "median", "p95", "p99", "max"
    );
    for metric in &summary.metrics {
        let Metric { name, count, median, p95, p99, max, .. } = metric;
        text.push_str(&format!("{name:<28} {count:>6} {median:>8} {p95:>8} {p99:>8} {max:>8}\n"));
    }
    for what in &summary.not_held {
        text.push_str(&text::wrap(&format!("FAILED: {what}"), 2));
        text.push('\n');
    }
    text + if summary.held { "All checks passed.\n" } else { "A check has failed.\n" }
}

/// The end of every trial with writes: reads back every acknowledged write.
async fn audit(session: &mut Session, summary: &mut Summary) -> Outcome {
    let timeout = session.testbed.timeouts.voters();
    let audit = session.caller.finish(timeout).await?;
    summary.metric("acknowledged_writes", vec![audit.all as u64]);
    summary.metric("lost_writes", vec![audit.lost.len() as u64]);
    let known = |ack: &&Ack| session.lost.contains(&(ack.connection, ack.count));
    let unknown = audit.lost.len() - audit.lost.iter().filter(known).count();
    if unknown > 0 {
        let all = audit.all;
        summary.fails(format!(
            "{unknown} of {all} acknowledged writes were there earlier and are lost now"
        ));
    }
    let copies = demo::deaths::copies(session);
    summary.metric("full_copy_bytes", vec![copies.full_bytes]);
    summary.metric("delta_bytes_median", vec![copies.delta_bytes_median]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let metric = Metric::new("x_ms", (1..=30).rev().collect());
        assert_eq!((metric.median, metric.p95, metric.p99, metric.max), (15, 29, 30, 30));
        assert_eq!(Metric::new("x_ms", vec![7]).p95, 7);
    }
}
