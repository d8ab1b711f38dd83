//! Runs your own service under 50 random schedules of faults.
//!
//! ```text
//! cargo run --release -p hedgerow-netsim --example hosted
//! ```
//!
//! A counter that answers only after its standby has the number loses no answer, whatever happens to its
//! boards. A counter that answers first and commits later does lose some. The simulation finds the seeds in
//! which a client would notice, and shrinks one of them to the few faults that matter.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hedgerow::hosted::{Active, BoxFuture, Checkpoint, CommitError, Fault, Hosted, Restored};
use hedgerow_netsim::hosted::{HostError, Log, Note, Simulation};
use hedgerow_netsim::observe::Finding;
use hedgerow_netsim::plan::{Outcome, Plan};
use hedgerow_netsim::swarm::Schedule;
use hedgerow_netsim::{scenario, shrink};

/// The time limit for shrinking.
const BUDGET: Duration = Duration::from_secs(60);

/// What the counter reports. A real board would tell clients; here a log gets it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Report {
    /// The service starts with this value.
    Begins(u64),
    /// A client got this number for its increment.
    Answers(u64),
}

/// The receiver of the reports.
type Reporter = Arc<dyn Fn(Report) + Send + Sync>;

/// The service: it counts, and gives each client its number.
struct Counter {
    value: AtomicU64,
    /// The mistake: the service answers before it commits.
    answers_early: bool,
    reporter: Reporter,
}

impl Counter {
    fn restored(from: &Restored, answers_early: bool, reporter: Reporter) -> Result<Self, Fault> {
        Ok(Self { value: AtomicU64::new(from.value("value")?), answers_early, reporter })
    }
}

impl Hosted for Counter {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put_value("value", &self.value.load(Ordering::SeqCst))?)
    }

    fn restore(from: &Restored) -> Result<Self, Fault> {
        Self::restored(from, false, Arc::new(|_| {}))
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            (self.reporter)(Report::Begins(self.value.load(Ordering::SeqCst)));
            loop {
                tokio::select! {
                    biased;
                    () = ctx.fenced() => return Ok(()),
                    () = tokio::time::sleep(Duration::from_millis(50)) => {}
                }
                let value = self.value.fetch_add(1, Ordering::SeqCst) + 1;
                if self.answers_early {
                    (self.reporter)(Report::Answers(value));
                }
                match ctx.commit().await {
                    Ok(_) if self.answers_early => {}
                    Ok(_) => (self.reporter)(Report::Answers(value)),
                    // The service continues to count, but tells no client a number that might be lost.
                    Err(CommitError::Unprotected | CommitError::Unknown) => {}
                    Err(_) => return Ok(()),
                }
            }
        })
    }
}

/// What clients rely on: each start knows every number that a client got before.
pub(crate) fn forgotten(notes: &[Note<Report>]) -> Option<Finding> {
    let mut answered = 0;
    for note in notes {
        match note.event {
            Report::Answers(value) => answered = answered.max(value),
            Report::Begins(value) if value < answered => {
                return Some(note.finding(&format!("{answered} was answered before")));
            }
            Report::Begins(_) => {}
        }
    }
    None
}

pub(crate) fn simulate(
    plan: &Plan,
    answers_early: bool,
) -> Result<(Outcome, Vec<Note<Report>>), HostError> {
    let log = Log::default();
    let first = Counter { value: AtomicU64::new(0), answers_early, reporter: Arc::new(|_| {}) };
    let reports = log.clone();
    let restore = move |from: &Restored| {
        let log = reports.clone();
        Counter::restored(from, answers_early, Arc::new(move |report| log.note(report)))
    };
    let simulation = Simulation::of(plan.clone()).host_with("s0", &first, restore)?;
    Ok((simulation.run(), log.take()))
}

/// Ten minutes with all kinds of faults, but without an operator who throws states away.
pub(crate) fn chaos(seed: u64) -> Plan {
    Simulation::seed(seed, Schedule::Chaos).plan().clone()
}

/// Runs 50 seeds and prints the results. Returns the seeds in which an answer was lost.
fn under_chaos(answers_early: bool) -> Result<Vec<u64>, HostError> {
    let began = Instant::now();
    let (mut answers, mut begins, mut forgot) = (0, 0, Vec::new());
    for seed in 1..=50 {
        let (outcome, notes) = simulate(&chaos(seed), answers_early)?;
        for finding in &outcome.findings {
            println!("  seed {seed}: {}: {}", finding.rule, finding.text);
        }
        begins += notes.iter().filter(|note| matches!(note.event, Report::Begins(_))).count();
        answers += notes.iter().filter(|note| matches!(note.event, Report::Answers(_))).count();
        if let Some(finding) = forgotten(&notes) {
            if forgot.is_empty() {
                println!("  seed {seed}: {}", finding.text);
            }
            forgot.push(seed);
        }
    }
    let took = began.elapsed().as_secs();
    println!("  50 seeds, {begins} starts, {answers} answers, {took} s");
    println!("  seeds in which an answer was lost: {}", forgot.len());
    Ok(forgot)
}

fn main() -> Result<ExitCode, HostError> {
    println!("commits, then answers:");
    let right = under_chaos(false)?;
    println!("answers, then commits:");
    let wrong = under_chaos(true)?;
    if let Some(seed) = wrong.first() {
        let fails = |plan: &Plan| match simulate(plan, true) {
            Ok((_, notes)) => forgotten(&notes).into_iter().collect(),
            // The service does not run in this plan.
            Err(_) => Vec::new(),
        };
        if let Some(small) = shrink::shrink_by(&chaos(*seed), BUDGET, fails) {
            let (before, after) = (small.faults_before, small.plan.schedule.len());
            println!("seed {seed}, {before} faults shrunk to {after}:\n");
            println!("{}", scenario::text(&small.plan, &small.finding.text));
        }
    }
    Ok(ExitCode::from(u8::from(!right.is_empty() || wrong.is_empty())))
}
