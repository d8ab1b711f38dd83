//! The output of the demo: a timeline while it runs, and a report at the end.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::caller::ledger::Metrics;
use super::stay;
use super::testbed::Times;
use crate::base::context::print;
use crate::base::exit::Outcome;
use crate::base::text::{Table, wrap};

/// The width of the time before an event.
const TIME_WIDTH: usize = 10;

/// The answer of `hedgerow demo -o json`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    /// How many boards took part.
    pub(crate) nodes: u16,
    /// The seed of the random choices.
    pub(crate) seed: u64,
    /// Whether every check passed and the script ran to its end.
    pub(crate) held: bool,
    /// When writes are acknowledged: `async` or `standby`.
    pub(crate) commit: &'static str,
    /// Metrics that belong to no single step.
    #[serde(rename = "figures")]
    pub(crate) metrics: Measured,
    /// The times of the boards are exact to this many milliseconds.
    pub(crate) resolution_ms: u64,
    /// The folder of the boards, if it was kept.
    pub(crate) folder: Option<String>,
    /// The steps, in order.
    pub(crate) steps: Vec<Step>,
    /// For people: what was done, and what happened.
    #[serde(skip)]
    summary: Vec<[String; 2]>,
}

/// Metrics that belong to no single step. Null if the script ended earlier.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Measured {
    /// From the failure of the active's board until every other board had declared it down, milliseconds.
    pub(crate) detection_ms: Option<u64>,
    /// The takeover.
    pub(crate) takeover: Option<Takeover>,
    /// The data that was sent to copy the state.
    pub(crate) copies: Option<Copies>,
    /// Acknowledged writes per second while there is no fault.
    pub(crate) writes_per_second: Option<u64>,
    /// All acknowledged writes.
    pub(crate) acknowledged: Option<u64>,
    /// How many of them are lost.
    pub(crate) lost: Option<u64>,
    /// The age of the oldest lost write at the failure, milliseconds.
    pub(crate) lost_age_ms: Option<u64>,
    /// The planned move: from the last answer of the old board to the first answer of the new one,
    /// milliseconds.
    pub(crate) move_ms: Option<u64>,
}

/// A takeover, in milliseconds from the kill.
#[derive(Clone, Copy, Default, Debug, Serialize)]
pub(crate) struct Takeover {
    /// Until the standby asked to take over.
    pub(crate) asked_ms: Option<u64>,
    /// Until the standby knew that it was the new active.
    pub(crate) appointed_ms: Option<u64>,
    /// Until the service ran on the new active.
    pub(crate) runs_ms: Option<u64>,
    /// Until the first answer to a client that knows only the name.
    pub(crate) first_answer_ms: u64,
    /// Until the first write was acknowledged.
    pub(crate) first_write_ms: u64,
    /// The new epoch.
    pub(crate) epoch: u64,
    /// Whether the dead board was also the master.
    pub(crate) with_master: bool,
}

/// The data that was sent to copy states.
#[derive(Clone, Copy, Default, Debug, Serialize)]
pub(crate) struct Copies {
    /// The number of full copies, sent to boards without an older state to compare with.
    pub(crate) full: u64,
    /// The largest of them, bytes on the network.
    pub(crate) full_bytes: u64,
    /// The size of that state, bytes.
    pub(crate) state_bytes: u64,
    /// Differences to an older state.
    pub(crate) deltas: u64,
    /// Their median size, bytes on the network.
    pub(crate) delta_bytes_median: u64,
    /// The largest of them, bytes on the network.
    pub(crate) delta_bytes_max: u64,
}

/// One check and its result.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Step {
    /// For programs: `gather`, `voters`, `run`, `ready`, `agent`, `steady`, `death`, `takeover`,
    /// `standby`, `master`, `move`, `memory`, `return`, `kept`, `remove`, `leave` or `no-false-death`.
    pub(crate) step: &'static str,
    /// The board that it is about, if there is one.
    pub(crate) board: Option<String>,
    /// Whether the check passed.
    pub(crate) held: bool,
    /// The time until the first board reported the expected status, milliseconds.
    pub(crate) first_ms: Option<u64>,
    /// The time until the last board reported the expected status, milliseconds. Null if a board never did.
    pub(crate) last_ms: Option<u64>,
    /// The time limit, milliseconds. 0 if the step takes no time.
    pub(crate) limit_ms: u64,
    /// What the client saw since the last step with such metrics.
    pub(crate) caller: Option<ClientMetrics>,
    /// A sentence.
    pub(crate) text: String,
}

/// What the client saw.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct ClientMetrics {
    /// Writes that were acknowledged.
    pub(crate) acknowledged: u64,
    /// Requests without an answer or with an error. Each was repeated.
    pub(crate) failed: u64,
    /// The longest time without an acknowledgement, milliseconds.
    pub(crate) longest_ms: u64,
}

impl From<Metrics> for ClientMetrics {
    fn from(metrics: Metrics) -> Self {
        let Metrics { acknowledged, failed, longest } = metrics;
        Self { acknowledged, failed, longest_ms: ms(longest) }
    }
}

/// Prints what happens, and keeps the metrics.
#[derive(Debug)]
pub(super) struct Timeline {
    begun: Instant,
    prints: bool,
    complete: bool,
    report: Report,
}

impl Timeline {
    /// Starts the clock. With `prints`, each event is printed.
    pub(super) fn new(prints: bool, nodes: u16, seed: u64, commit: &'static str) -> Self {
        let report = Report {
            nodes,
            seed,
            held: false,
            commit,
            metrics: Measured::default(),
            resolution_ms: 0,
            folder: None,
            steps: Vec::new(),
            summary: Vec::new(),
        };
        Self { begun: Instant::now(), prints, complete: false, report }
    }

    /// The metrics, to fill in.
    pub(super) fn metrics(&mut self) -> &mut Measured {
        &mut self.report.metrics
    }

    /// Prints a sentence without a time.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn announce(&self, sentence: &str) -> Outcome {
        if self.prints { print(&wrap(sentence, 2)) } else { Ok(()) }
    }

    /// Prints an event with the present time.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn log(&self, sentence: &str) -> Outcome {
        let at = self.begun.elapsed().as_secs_f64();
        let line = format!("{at:>7.2} s {sentence}");
        if self.prints { print(&wrap(&line, TIME_WIDTH)) } else { Ok(()) }
    }

    /// Adds a row to the summary, which is shown only if every check has passed.
    pub(super) fn sum_up(&mut self, done: &str, result: &str) {
        self.report.summary.push([done.to_owned(), result.to_owned()]);
    }

    /// Prints and records the result of a step. Returns whether it passed.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn step(
        &mut self,
        step: &'static str,
        board: Option<&str>,
        times: &Times,
        what: &str,
    ) -> Outcome<bool> {
        let passed = times.in_time();
        let first = times.all.iter().filter_map(|(_, time)| *time).min();
        let text = match times.last() {
            Some(last) => format!("{what} ({})", seconds(last)),
            None => {
                let late = times.all.iter().filter(|(_, time)| time.is_none());
                let late: Vec<&str> = late.map(|(name, _)| name.as_str()).collect();
                let timeout = seconds(times.timeout);
                format!("FAILED: {what}; timeout after {timeout} on {}", late.join(", "))
            }
        };
        self.record_step(Step {
            step,
            board: board.map(str::to_owned),
            held: passed,
            first_ms: first.map(ms),
            last_ms: times.last().map(ms),
            limit_ms: ms(times.timeout),
            caller: None,
            text,
        })
    }

    /// Prints and records a check that needs no waiting.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn check(
        &mut self,
        step: &'static str,
        board: Option<&str>,
        passed: bool,
        what: &str,
    ) -> Outcome<bool> {
        self.record_check(step, board, passed, None, what)
    }

    /// As [`Timeline::check`], with what the client saw meanwhile.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn check_client(
        &mut self,
        step: &'static str,
        passed: bool,
        metrics: Metrics,
        what: &str,
    ) -> Outcome<bool> {
        let client = ClientMetrics::from(metrics);
        let what = format!(
            "{what}: {} writes acknowledged, {} requests retried, longest pause {} ms",
            client.acknowledged, client.failed, client.longest_ms
        );
        self.record_check(step, None, passed, Some(client), &what)
    }

    fn record_check(
        &mut self,
        step: &'static str,
        board: Option<&str>,
        passed: bool,
        caller: Option<ClientMetrics>,
        what: &str,
    ) -> Outcome<bool> {
        let text = if passed { what.to_owned() } else { format!("FAILED: {what}") };
        let board = board.map(str::to_owned);
        let (first_ms, last_ms, limit_ms) = (None, None, 0);
        self.record_step(Step {
            step,
            board,
            held: passed,
            first_ms,
            last_ms,
            limit_ms,
            caller,
            text,
        })
    }

    /// Marks the script as complete. All times are exact to within `resolution`.
    pub(super) fn complete(&mut self, resolution: Duration) {
        self.complete = true;
        self.report.resolution_ms = ms(resolution);
    }

    /// The failed checks, one sentence each.
    pub(super) fn failures(&self) -> Vec<String> {
        let failed = self.report.steps.iter().filter(|step| !step.held);
        failed.map(|step| step.text.clone()).collect()
    }

    /// The report.
    pub(super) fn finish(mut self, folder: Option<String>) -> Report {
        self.report.held = self.complete && self.report.steps.iter().all(|step| step.held);
        self.report.folder = folder;
        self.report
    }

    fn record_step(&mut self, step: Step) -> Outcome<bool> {
        self.log(&step.text)?;
        let passed = step.held;
        self.report.steps.push(step);
        Ok(passed)
    }
}

/// The end of the output.
pub(super) fn verdict(report: &Report) -> String {
    let left = match &report.folder {
        Some(folder) => format!("All boards are stopped. Their folders are in {folder}."),
        None => "All boards are stopped, and their files are removed.".to_owned(),
    };
    let all = report.steps.len();
    if !report.held {
        let failed: Vec<&Step> = report.steps.iter().filter(|step| !step.held).collect();
        let result = match failed.len() {
            0 => format!("The demo ended early, after {all} checks."),
            some => format!("{some} of {all} checks failed."),
        };
        let failed: String = failed.iter().map(|step| wrap(&step.text, 2) + "\n").collect();
        return format!("\n{failed}{}", wrap(&format!("{result} {left}"), 0));
    }
    let mut table = Table::new(&["WHAT THE DEMO DID", "WHAT HAPPENED"]);
    report.summary.iter().for_each(|row| table.row(row.to_vec()));
    let result = format!("{}All {all} checks passed. {left}", losses(&report.metrics));
    format!(
        "\nSummary for {} boards\n\n{}\n{}\n\nNext, unplug a board yourself and watch the dashboard:\n  {} demo --stay",
        report.nodes,
        table.render(),
        wrap(&result, 0),
        stay::program_to_type(),
    )
}

/// A line about lost writes. Empty if none were counted.
fn losses(metrics: &Measured) -> String {
    match (metrics.acknowledged, metrics.lost) {
        (Some(all), Some(0)) => {
            format!("Nothing was lost: kv kept all {all} writes that it had acknowledged.\n")
        }
        (Some(all), Some(lost)) => format!(
            "{lost} of {all} acknowledged writes were lost, because `--commit async` does not wait for the standby.\n"
        ),
        _ => String::new(),
    }
}

/// A time for people.
pub(super) fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

/// A time for programs.
pub(super) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
