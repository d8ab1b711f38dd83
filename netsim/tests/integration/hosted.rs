//! Hosted services in the simulator: they suffer the same faults as their boards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hedgerow::hosted::{Active, BoxFuture, Checkpoint, Fault, Hosted, Restored};
use hedgerow_netsim::hosted::{Log, Note, Simulation};
use hedgerow_netsim::plan::Outcome;
use hedgerow_netsim::time::{MILLI, Nanos, SECOND};

#[path = "../../examples/hosted.rs"]
#[allow(dead_code, reason = "its main is not run here")]
mod example;

#[test]
#[ignore = "exhaustive"]
fn a_counter_that_commits_before_it_answers_loses_no_answer() {
    for seed in 1..=2 {
        let (outcome, notes) = example::simulate(&example::chaos(seed), false).unwrap();
        assert_eq!(outcome.findings, [], "seed {seed}");
        assert!(notes.len() > 100, "seed {seed}: {} notes", notes.len());
        assert_eq!(example::forgotten(&notes), None, "seed {seed}");
    }
}

#[test]
#[ignore = "exhaustive"]
fn a_counter_that_answers_before_it_commits_is_noticed() {
    let caught = |seed| {
        let (outcome, notes) = example::simulate(&example::chaos(seed), true).unwrap();
        assert_eq!(outcome.findings, [], "no rule of the world is broken");
        example::forgotten(&notes).is_some()
    };
    assert!((1..=4).any(caught));
}

/// What a [`Ticker`] does besides ticking.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    StopsAtTheFence,
    IgnoresTheFence,
    SpawnsATask,
    Blocks,
    ReadsAGlobal,
    Polls,
    Commits,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Event {
    Started(u64),
    Tick(u64),
    Spawned,
    Fenced,
    CommitResult(String),
    Dropped,
}

/// Ticks every ten milliseconds.
struct Ticker {
    value: AtomicU64,
    behaviour: Behaviour,
    log: Log<Event>,
}

struct DropGuard(Log<Event>);

impl Drop for DropGuard {
    fn drop(&mut self) {
        self.0.note(Event::Dropped);
    }
}

static GLOBAL: AtomicU64 = AtomicU64::new(0);

impl Ticker {
    async fn tick(&self, ctx: &Active) {
        let value = self.value.fetch_add(1, Ordering::SeqCst) + 1;
        self.log.note(Event::Tick(value));
        match self.behaviour {
            Behaviour::Blocks => tokio::task::spawn_blocking(|| ()).await.unwrap(),
            Behaviour::ReadsAGlobal => {
                self.log.note(Event::Tick(GLOBAL.fetch_add(1, Ordering::SeqCst)));
            }
            Behaviour::Polls => loop {
                tokio::task::yield_now().await;
            },
            Behaviour::Commits => {
                let answer = format!("{:?}", ctx.commit().await);
                self.log.note(Event::CommitResult(answer));
            }
            _ => {}
        }
    }
}

impl Hosted for Ticker {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put_value("value", &self.value.load(Ordering::SeqCst))?)
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Err("a test brings its own".into())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let _guard = DropGuard(self.log.clone());
            self.log.note(Event::Started(self.value.load(Ordering::SeqCst)));
            if self.behaviour == Behaviour::SpawnsATask {
                let log = self.log.clone();
                tokio::spawn(async move {
                    loop {
                        tokio::time::sleep(Duration::from_millis(10)).await;
                        log.note(Event::Spawned);
                    }
                });
            }
            loop {
                tokio::select! {
                    biased;
                    () = ctx.fenced(), if self.behaviour != Behaviour::IgnoresTheFence => {
                        assert!(ctx.lease().left.is_zero());
                        self.log.note(Event::Fenced);
                        return Ok(());
                    }
                    () = tokio::time::sleep(Duration::from_millis(10)) => {}
                }
                assert!(
                    self.behaviour == Behaviour::IgnoresTheFence || !ctx.lease().left.is_zero()
                );
                self.tick(&ctx).await;
            }
        })
    }
}

fn simulation(behaviour: Behaviour, boards: u16, faults: &str) -> (Simulation, Log<Event>) {
    let text = format!(
        "about = \"x\"\nnodes = {boards}\nhorizon = \"60s\"\n\n[[service]]\nname = \"ticker\"\nat = \"15s\"\n\n{faults}"
    );
    let log = Log::default();
    let first = Ticker { value: AtomicU64::new(7), behaviour, log: log.clone() };
    let own = log.clone();
    let restore = move |from: &Restored| -> Result<Ticker, Fault> {
        Ok(Ticker { value: AtomicU64::new(from.value("value")?), behaviour, log: own.clone() })
    };
    let simulation = Simulation::scenario(&text).unwrap();
    (simulation.host_with("ticker", &first, restore).unwrap(), log)
}

fn run(behaviour: Behaviour, faults: &str) -> (Outcome, Vec<Note<Event>>) {
    let (simulation, log) = simulation(behaviour, 5, faults);
    let outcome = simulation.run();
    assert_eq!(outcome.findings, []);
    (outcome, log.take())
}

/// The board that runs the service if nothing happens.
fn active() -> u16 {
    static ACTIVE: std::sync::OnceLock<u16> = std::sync::OnceLock::new();
    *ACTIVE.get_or_init(|| {
        let (_, notes) = run(Behaviour::StopsAtTheFence, "");
        assert!(matches!(notes[0].event, Event::Started(7)), "{}", notes[0]);
        assert!(notes.iter().all(|note| note.board == notes[0].board));
        notes[0].board
    })
}

fn fault(what: &str, duration: &str) -> String {
    let node = active();
    format!("[[fault]]\nat = \"30s\"\ndo = \"{what}\"\nnode = {node}\n{duration}\n")
}

fn isolate_active() -> String {
    let node = active();
    format!("[[fault]]\nat = \"30s\"\ndo = \"partition\"\ngroups = [[{node}]]\n")
}

fn first(notes: &[Note<Event>], event: &Event) -> usize {
    notes.iter().position(|note| note.event == *event).unwrap()
}

/// The first start after that time, and the value that it started with.
fn next_start(notes: &[Note<Event>], after: Nanos) -> (&Note<Event>, u64) {
    let later = notes.iter().filter(|note| note.at > after);
    let starts = later.filter_map(|note| match note.event {
        Event::Started(value) => Some((note, value)),
        _ => None,
    });
    starts.into_iter().next().unwrap()
}

fn last_tick(notes: &[Note<Event>]) -> u64 {
    let tick = |note: &Note<Event>| match note.event {
        Event::Tick(value) => Some(value),
        _ => None,
    };
    notes.iter().rev().find_map(tick).unwrap()
}

#[test]
fn after_a_power_cut_the_standby_continues_from_a_checkpoint() {
    for behaviour in [Behaviour::StopsAtTheFence, Behaviour::SpawnsATask] {
        let (_, notes) = run(behaviour, &fault("power-cut", ""));
        let dropped = first(&notes, &Event::Dropped);
        assert_eq!(notes[dropped].at, 30 * SECOND);
        let (start, value) = next_start(&notes, 30 * SECOND);
        assert_eq!(
            dropped + 1,
            first(&notes, &start.event),
            "the service does nothing after the power cut"
        );
        assert!(start.board != notes[0].board && start.epoch > notes[0].epoch, "{start}");
        // The service is captured once a second, and ticks a hundred times in between.
        let last = last_tick(&notes[..dropped]);
        assert!(value <= last && last < value + 150, "{last}, then {value}");
    }
}

#[test]
fn after_a_crash_of_the_agent_the_service_restarts_on_the_same_board() {
    let (_, notes) = run(Behaviour::SpawnsATask, &fault("crash", "for = \"1s\""));
    let dropped = first(&notes, &Event::Dropped);
    assert_eq!(notes[dropped].at, 30 * SECOND);
    let (start, value) = next_start(&notes, 30 * SECOND);
    assert_eq!((start.board, start.epoch), (notes[0].board, notes[0].epoch));
    assert!(value <= last_tick(&notes[..dropped]) && value > 1000, "{value}");
    assert!(
        !notes[dropped..].iter().any(|note| note.at < start.at && note.event == Event::Spawned)
    );
}

#[test]
fn a_planned_move_loses_nothing() {
    let faults = "[[fault]]\nat = \"30s\"\ndo = \"move\"\nservice = \"ticker\"\n";
    let (_, notes) = run(Behaviour::StopsAtTheFence, faults);
    // The service is frozen since its last capture, so it is not fenced.
    let dropped = first(&notes, &Event::Dropped);
    let (start, value) = next_start(&notes, notes[dropped].at);
    assert!(start.board != notes[0].board, "{start}");
    assert_eq!(value, last_tick(&notes[..dropped]));
}

#[test]
fn a_stopped_service_is_fenced_and_keeps_its_last_state() {
    let order =
        |at, what| format!("[[fault]]\nat = \"{at}\"\ndo = \"{what}\"\nservice = \"ticker\"\n\n");
    let faults = order("30s", "stop") + &order("40s", "run");
    let (_, notes) = run(Behaviour::StopsAtTheFence, &faults);
    let fenced = first(&notes, &Event::Fenced);
    assert_eq!(notes[fenced + 1].event, Event::Dropped);
    let (start, value) = next_start(&notes, notes[fenced].at);
    assert!(start.at > 40 * SECOND, "{start}");
    assert_eq!(value, last_tick(&notes[..fenced]));

    // A service that does not end is dropped after five seconds, or when its lease ends. It continues from
    // its last checkpoint.
    let (_, notes) = run(Behaviour::IgnoresTheFence, &faults);
    let dropped = first(&notes, &Event::Dropped);
    let waited = notes[dropped].at - notes[fenced].at;
    assert!(waited > 3 * SECOND && waited <= 5 * SECOND + MILLI, "{waited}");
    let (_, value) = next_start(&notes, notes[dropped].at);
    assert!(value < last_tick(&notes[..dropped]), "{value}");
}

#[test]
fn a_service_that_ignores_the_end_of_its_lease_is_dropped() {
    let faults = isolate_active();
    let (_, notes) = run(Behaviour::StopsAtTheFence, &faults);
    let fenced = notes[first(&notes, &Event::Fenced)].at;
    let (_, notes) = run(Behaviour::IgnoresTheFence, &faults);
    let dropped = notes[first(&notes, &Event::Dropped)].at;
    assert!(fenced > 33 * SECOND && fenced < 35 * SECOND, "{fenced}");
    // This is half the time that the shim has to kill a service. The clock may drift by 1 %, and counts whole
    // milliseconds.
    let between = dropped - fenced;
    assert!(between.abs_diff(250 * MILLI) < 5 * MILLI, "{between}");
    let (start, _) = next_start(&notes, 30 * SECOND);
    assert!(start.at > dropped, "{start}");
}

#[test]
fn tasks_that_the_service_spawned_outlive_its_lease() {
    let (_, notes) = run(Behaviour::SpawnsATask, &isolate_active());
    let dropped = notes[first(&notes, &Event::Dropped)].clone();
    let (start, _) = next_start(&notes, dropped.at);
    let late = |note: &&Note<Event>| note.board == dropped.board && note.at > start.at;
    let late = notes.iter().filter(late).filter(|note| note.event == Event::Spawned).count();
    assert!(late > 1000, "{late}");
}

#[test]
fn time_passes_for_a_paused_process_but_it_does_nothing() {
    let (_, notes) = run(Behaviour::StopsAtTheFence, &fault("pause", "for = \"2s\""));
    let during = |note: &&Note<Event>| note.at > 30 * SECOND && note.at < 32 * SECOND;
    assert_eq!(notes.iter().filter(during).count(), 0);
    let before = notes.iter().filter(|note| note.at <= 30 * SECOND).count();
    let after = &notes[before];
    assert!(after.at < 32 * SECOND + 20 * MILLI, "{after}");
    assert_eq!(after.event, Event::Tick(last_tick(&notes[..before]) + 1), "one tick was missed");
}

#[test]
fn a_commit_with_no_standby_fails_after_five_seconds_of_virtual_time() {
    let (simulation, log) = simulation(Behaviour::Commits, 1, "");
    assert_eq!(simulation.run().findings, []);
    let notes = log.take();
    let refused = Event::CommitResult("Err(Unprotected)".to_owned());
    let answer = first(&notes, &refused);
    let waited = notes[answer].at - notes[answer - 1].at;
    assert!(waited.abs_diff(5 * SECOND) < 100 * MILLI, "{waited}");

    assert_eq!(simulation.clone().commit_at_once().run().findings, []);
    let notes = log.take();
    assert!(!notes.iter().any(|note| note.event == refused));
    assert!(notes.len() > 1000, "{}", notes.len());
}

#[test]
fn a_commit_returns_when_the_standby_has_it() {
    let (_, notes) = run(Behaviour::Commits, "");
    let answers = |note: &&Note<Event>| matches!(note.event, Event::CommitResult(_));
    let good = |note: &&Note<Event>| matches!(&note.event, Event::CommitResult(text) if text.starts_with("Ok"));
    let (all, good) = (notes.iter().filter(answers).count(), notes.iter().filter(good).count());
    assert!(good > 20 && good + 2 >= all, "{good} of {all}");
}

#[test]
#[ignore = "exhaustive"]
fn equal_plans_give_equal_runs_and_a_nondeterministic_service_is_noticed() {
    for behaviour in
        [Behaviour::StopsAtTheFence, Behaviour::Blocks, Behaviour::SpawnsATask, Behaviour::Commits]
    {
        let (simulation, log) = simulation(behaviour, 5, &fault("power-cut", ""));
        assert_eq!(simulation.run_twice().findings, []);
        let notes = log.take();
        assert_eq!(simulation.run().findings, []);
        assert_eq!(log.take(), notes, "only the first of the two runs keeps its notes");
    }
    let (simulation, _) = simulation(Behaviour::ReadsAGlobal, 5, "");
    let findings = simulation.run_twice().findings;
    assert_eq!(findings.len(), 1);
    assert_eq!(findings[0].rule, "deterministic");
}

#[test]
#[ignore = "exhaustive"]
fn a_service_that_polls_without_waiting_fails_instead_of_hanging() {
    let (_, notes) = run(Behaviour::Polls, "");
    let starts = notes.iter().filter(|note| matches!(note.event, Event::Started(_))).count();
    assert!(starts > 1, "it was started again");
}

#[test]
fn an_unknown_service_name_is_refused_with_the_known_names() {
    let (simulation, log) = simulation(Behaviour::StopsAtTheFence, 5, "");
    let first = Ticker { value: AtomicU64::new(0), behaviour: Behaviour::StopsAtTheFence, log };
    let error = simulation.host("s7", &first).err().unwrap().to_string();
    assert!(error.contains("`s7`") && error.contains("ticker"), "{error}");
}
