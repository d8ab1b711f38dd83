//! Tests the manual page on hosted simulation: its code is part of this file and runs here.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hedgerow::hosted::{Active, BoxFuture, Checkpoint, Fault, Hosted, Restored};

/// The connection to the clients. On a real board, it is a socket.
trait Frontend: Default + Send + Sync + 'static {
    /// Waits until a client asks for a number.
    fn request(&self) -> BoxFuture<'_, ()>;
    /// Sends the number to that client.
    fn answer(&self, number: u64);
}

struct Counter<F> {
    value: AtomicU64,
    frontend: F,
}

impl<F: Frontend> Counter<F> {
    fn restored(from: &Restored, frontend: F) -> Result<Self, Fault> {
        Ok(Self { value: AtomicU64::new(from.value("value")?), frontend })
    }
}

impl<F: Frontend> Hosted for Counter<F> {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put_value("value", &self.value.load(Ordering::SeqCst))?)
    }

    fn restore(from: &Restored) -> Result<Self, Fault> {
        Self::restored(from, F::default())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            loop {
                tokio::select! {
                    biased;
                    () = ctx.fenced() => return Ok(()),
                    () = self.frontend.request() => {}
                }
                let number = self.value.fetch_add(1, Ordering::SeqCst) + 1;
                // No client gets a number that might be lost.
                if ctx.commit().await.is_ok() {
                    self.frontend.answer(number);
                }
            }
        })
    }
}

use std::time::Duration;

use hedgerow_netsim::hosted::{HostError, Log, Note, Simulation};
use hedgerow_netsim::observe::Finding;
use hedgerow_netsim::plan::{Outcome, Plan};
use hedgerow_netsim::swarm::Schedule;
use hedgerow_netsim::{scenario, shrink};

#[derive(Clone, PartialEq, Debug)]
enum Event {
    Begin(u64),
    Answer(u64),
}

/// Twenty clients a second.
#[derive(Default)]
struct Clients(Log<Event>);

impl Frontend for Clients {
    fn request(&self) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(50)))
    }

    fn answer(&self, number: u64) {
        self.0.note(Event::Answer(number));
    }
}

fn simulate(sim: Simulation, name: &str) -> Result<(Outcome, Vec<Note<Event>>), HostError> {
    let log = Log::default();
    let client_log = log.clone();
    let restore = move |from: &Restored| {
        let counter = Counter::restored(from, Clients(client_log.clone()))?;
        client_log.note(Event::Begin(counter.value.load(Ordering::SeqCst)));
        Ok(counter)
    };
    let first = Counter { value: AtomicU64::new(0), frontend: Clients(log.clone()) };
    let outcome = sim.host_with(name, &first, restore)?.run();
    Ok((outcome, log.take()))
}

const POWER_CUT: &str = r#"
about = "the board that counts loses power, and comes back later"
nodes = 5
horizon = "200s"
heal = "50s"

[[service]]
name = "counter"
at = "15s"

[[fault]]
when = "n3 begins counter"
plus = "10s"
for = "15s"
do = "power-cut"
node = 3
"#;

#[test]
fn the_board_loses_power() {
    let simulation = Simulation::scenario(POWER_CUT).unwrap();
    let (outcome, notes) = simulate(simulation, "counter").unwrap();
    for note in &notes {
        println!("{note}");
    }
    assert!(outcome.findings.is_empty(), "{:?}", outcome.findings);
    let boards: Vec<u16> = notes.iter().map(|note| note.board).collect();
    assert!(boards.iter().any(|board| *board != boards[0]), "no board took over");
}

/// Finds a start whose state lacks a number that a client has got.
fn forgotten(notes: &[Note<Event>]) -> Option<Finding> {
    let mut given = 0;
    for note in notes {
        match note.event {
            Event::Answer(number) => given = given.max(number),
            Event::Begin(number) if number < given => {
                return Some(note.finding(&format!("{given} was given out before")));
            }
            Event::Begin(_) => {}
        }
    }
    None
}

#[ignore = "exhaustive"]
#[test]
fn no_number_is_forgotten_whatever_happens() {
    for seed in 1..=3 {
        let simulation = Simulation::seed(seed, Schedule::Chaos);
        let (outcome, notes) = simulate(simulation, "s0").unwrap();
        assert!(outcome.findings.is_empty(), "seed {seed}: {:?}", outcome.findings);
        assert_eq!(forgotten(&notes), None, "seed {seed}");
    }
}

fn smallest(plan: &Plan) -> Option<String> {
    let fails = |plan: &Plan| match simulate(Simulation::of(plan.clone()), "s0") {
        Ok((_, notes)) => forgotten(&notes).into_iter().collect(),
        // The shrinker has removed the service from this plan.
        Err(_) => Vec::new(),
    };
    let small = shrink::shrink_by(plan, Duration::from_secs(60), fails)?;
    Some(scenario::text(&small.plan, "a number is forgotten"))
}

const PAGE: &str = "docs/reference/hosted-simulation.md";

#[test]
fn the_code_of_the_page_is_in_this_file() {
    let page = hedgerow_testkit::read_page(PAGE);
    let blocks: Vec<&str> = page.split("```rust\n").skip(1).collect();
    assert_eq!(blocks.len(), 8);
    for block in blocks {
        let block = block.split("```").next().unwrap();
        assert!(include_str!("hosted_page.rs").contains(block), "not here:\n{block}");
    }
}

#[test]
fn a_number_that_is_given_too_early_is_found_and_the_plan_made_small() {
    let note = |event| Note { at: 1, board: 0, epoch: 1, event };
    assert!(forgotten(&[note(Event::Answer(2)), note(Event::Begin(1))]).is_some());
    // The service of the page is right, so there is nothing to make smaller.
    let plan = Simulation::scenario(POWER_CUT).unwrap().plan().clone();
    assert_eq!(smallest(&plan), None);
}
