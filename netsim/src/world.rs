//! `World` is the simulator's main loop. It holds the exact simulated time ("true time"), the boards and the network
//! between them, and decides what happens next.
//!
//! The world drives each production [`Node`](hedgerow_core::node::Node) exactly as the real driver does:
//! first the timers that are due, then one input, then the effects of that input in order. Everything that
//! will happen is in one queue, and the order of the queue is the order of the run.
//!
//! - `driver`: one process and its node; `gate`: its connections, and which messages they may carry;
//! - `dial`: how connections are opened;
//! - `prefill`: journals of a mesh that has run before;
//! - `process`: how processes start, stop and pause;
//! - `injection`: how faults begin and end; `network_faults`: faults of the network; `board_faults`: faults of one board and
//!   its disk; `rogue`: processes that send nonsense;
//! - `sick_boards`: failing disks and memory pressure; `progress`: whether writes continue, and `status` is true;
//! - `images`: boards that boot from an old image of their card;
//! - `leadership`: which boards believe that they are master, and whether the mesh has a master again;
//! - `shim`: services on hosts; `copy`: their states; `operator`: orders; `task`: what these parts do later;
//! - `write_log`: fsyncs of services, and the log that they wait for;
//! - `capacity`: the memory of services, and the calculated effect of board failures;
//! - `scaling`: load, policies and `retire` commands;
//! - `power`: boards that sleep, wake and are power-cycled;
//! - `roles`: the boards of faults that name roles; `topics`: applications that subscribe and publish;
//! - `program`: real code in place of simulated services;
//! - `judge`: asks the boards what they see; `rules`: the rules that the world itself checks, in words.

mod board_faults;
mod capacity;
mod clones;
mod copy;
mod dial;
mod driver;
mod followers;
mod gate;
mod images;
mod injection;
mod jobs;
mod judge;
mod leadership;
mod network_faults;
mod operator;
mod pause;
mod power;
mod prefill;
mod process;
mod program;
mod progress;
mod rogue;
mod roles;
mod rules;
mod scaling;
mod serving;
mod shim;
mod sick_boards;
mod task;
mod topics;
mod trial;
mod write_log;

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::order::SignedOrder;
use hedgerow_core::state::specs::SpecHash;

use crate::board::{Board, Operator};
use crate::evidence::{ServiceRecord, Suspicion};
use crate::faults::{Fault, Sort, Timed};
use crate::figures::Downtime;
use crate::ledger::Demand;
use crate::net::{Arrival, Load, Net};
use crate::observe::{Observation, SimEvent, Watch, Watcher};
use crate::plan::{Outcome, Plan};
use crate::program::Programs;
use crate::queue::{BoardIndex, ConnIndex, Due, Queue};
use crate::seed::{Purpose, Stream};
use crate::tally::Tally;
use crate::time::{MILLI, Nanos, SECOND};
use crate::world::dial::Dial;
use crate::world::operator::QueuedOrder;
pub use crate::world::program::run_programs;
pub use crate::world::rules::RULES;
use crate::world::task::Task;

/// The whole state of a run.
pub struct World {
    plan: Plan,
    now: Nanos,
    queue: Queue,
    boards: Vec<Board>,
    net: Net,
    /// Every identity that ever existed, and its board.
    directory: BTreeMap<NodeId, BoardIndex>,
    dials: Vec<Dial>,
    /// Scheduled work of hosts and operators, by number.
    tasks: BTreeMap<u32, Task>,
    task: u32,
    /// The counter for the IDs of shims and fetches.
    serial: u64,
    /// The counter for the IDs of runs of services.
    runs: u32,
    /// The counter for the IDs of commits.
    commit_ids: u64,
    /// Real code that runs in place of simulated services.
    programs: Option<Box<dyn Programs>>,
    operator: Operator,
    /// The operator's last order. A member may repeat it.
    last_order: Option<SignedOrder>,
    wanted: Vec<QueuedOrder>,
    /// The resources that each order to run a service needs.
    ordered: BTreeMap<SpecHash, Demand>,
    /// The first time that a board ran more heavy instances than it has slots.
    too_heavy: Option<String>,
    /// The history of each instance.
    records: BTreeMap<String, ServiceRecord>,
    /// The outages of each instance that have ended.
    downtime: BTreeMap<String, Downtime>,
    topics: topics::Topics,
    /// Number of services that no board can start.
    orphans: u64,
    voter_sets: leadership::VoterSets,
    scalers: scaling::Scalers,
    switches: power::Switches,
    /// What is wrong with the boards that are sick, or were.
    conditions: BTreeMap<BoardIndex, sick_boards::Condition>,
    progress: progress::Progress,
    /// Time after the faults until all services ran, and until all had standbys.
    serving_after: Option<Nanos>,
    protected_after: Option<Nanos>,
    watch: Watch,
    /// Three sets of faults of the schedule: those that have begun, have had an effect, and have not ended.
    begun: BTreeSet<u32>,
    effective: BTreeSet<u32>,
    active: BTreeSet<u32>,
    /// Faults that still wait for their trigger (cue).
    waiting: Vec<u32>,
    /// Images of journals that a fault will restore: the identity, and the content of the journal.
    images: BTreeMap<u32, (NodeId, Vec<u8>)>,
    cards: images::Cards,
    /// `flap` faults whose board is cut off at this moment.
    flapped: BTreeSet<u32>,
    /// True if the schedule has faults that delay messages.
    has_delays: bool,
    /// Number of publications that each board has delivered to its application.
    delivered: BTreeMap<BoardIndex, u64>,
    /// Forced recoveries of the mesh that were executed.
    recovered: BTreeSet<u32>,
    /// Boards that were suspected or declared down while their process existed.
    blamed: Vec<Suspicion>,
    /// The time from which the mesh could converge, after the operator's last action.
    settling_since: Option<Nanos>,
    settled_after: Option<Nanos>,
    /// Time after the faults until all boards named one master, and until there were three living voters.
    master_after: Option<Nanos>,
    voters_after: Option<Nanos>,
    /// True if too many voters are lost forever to elect a master.
    quorum_lost: bool,
    /// Comparisons of views since the faults: when, by which board and with which member.
    compared: Vec<(Nanos, BoardIndex, NodeId)>,
    /// What was still wrong at the last check whether the mesh has converged.
    unsettled: Option<String>,
    over: bool,
    steps: u64,
    messages: u64,
    bytes: u64,
}

/// Runs a plan, and shows the run to a watcher if there is one.
pub fn run(plan: &Plan, watcher: Option<Box<dyn Watcher>>) -> Outcome {
    run_to_end(plan, watcher).finish()
}

pub(crate) fn run_to_end(plan: &Plan, watcher: Option<Box<dyn Watcher>>) -> World {
    let mut world = World::new(plan.clone(), Watch::new(plan, watcher));
    world.run();
    world
}

impl World {
    fn new(plan: Plan, watch: Watch) -> Self {
        let count = usize::from(plan.boards);
        let mut net = Net::new(plan.seed, plan.link, u64::from(plan.loss_percent), count);
        net.lose_in_bursts(plan.bursts);
        if plan.schedule.iter().any(|timed| timed.fault.sort() == Sort::Rogue) {
            net.remember_frames();
        }
        let mut world = Self {
            now: 0,
            queue: Queue::default(),
            directory: BTreeMap::new(),
            boards: (0..plan.boards).map(|index| Board::new(&plan, index)).collect(),
            net,
            dials: Vec::new(),
            tasks: BTreeMap::new(),
            task: 0,
            serial: 0,
            runs: 0,
            commit_ids: 0,
            programs: None,
            operator: crate::board::operator(plan.seed, 0),
            last_order: None,
            wanted: Vec::new(),
            ordered: BTreeMap::new(),
            too_heavy: None,
            records: BTreeMap::new(),
            downtime: BTreeMap::new(),
            topics: Default::default(),
            orphans: 0,
            voter_sets: Default::default(),
            scalers: Default::default(),
            switches: Default::default(),
            conditions: BTreeMap::new(),
            progress: Default::default(),
            serving_after: None,
            protected_after: None,
            watch,
            begun: BTreeSet::new(),
            effective: BTreeSet::new(),
            active: BTreeSet::new(),
            waiting: Vec::new(),
            images: BTreeMap::new(),
            cards: images::Cards::default(),
            flapped: BTreeSet::new(),
            has_delays: plan.schedule.iter().any(|timed| timed.fault.sort() == Sort::Weather),
            delivered: BTreeMap::new(),
            recovered: BTreeSet::new(),
            blamed: Vec::new(),
            settling_since: None,
            settled_after: None,
            master_after: None,
            voters_after: None,
            quorum_lost: false,
            compared: Vec::new(),
            unsettled: None,
            over: false,
            steps: 0,
            messages: 0,
            bytes: 0,
            plan,
        };
        world.prepare();
        world
    }

    fn prepare(&mut self) {
        for index in 0..self.plan.boards {
            self.register_identity(index);
            if self.plan.late.contains(&index) {
                continue;
            }
            // The founder runs when the others start.
            let mut rng = Stream::new(self.plan.seed, Purpose::Start, u64::from(index), 0);
            let last = if self.plan.acquainted { SECOND / 2 } else { 3 * SECOND };
            let at = if index == 0 { 0 } else { rng.between(100 * MILLI, last) };
            self.queue.push(at, Due::Start(index));
        }
        if self.plan.acquainted {
            self.prefill();
        }
        for service in self.plan.services.clone() {
            self.queue_order(
                service.at,
                &service.name,
                operator::OrderKind::Run,
                service.board,
                None,
            );
        }
        if self.plan.services.iter().any(|it| it.placing.scale.is_some()) {
            self.later(0, Task::Scale);
        }
        for (number, timed) in (0..).zip(&self.plan.schedule) {
            if timed.cue.is_some() {
                self.waiting.push(number);
                continue;
            }
            self.queue.push(timed.at, Due::Fault(number));
            if let Some(lasts) = timed.lasts {
                self.queue.push(timed.at.saturating_add(lasts), Due::Mend(number));
            }
        }
        for (number, (at, _)) in (0..).zip(&self.plan.expects) {
            self.queue.push(*at, Due::Expect(number));
        }
        if let Some(at) = self.plan.heal_at {
            self.queue.push(at, Due::Heal);
        }
    }

    fn run(&mut self) {
        self.run_with_progress_checks();
        self.run_until(self.plan.horizon);
        if !self.over && !self.watch.failed() {
            self.check_cues();
        }
        if !self.over && !self.watch.failed() {
            self.check_settling();
        }
    }

    /// A world for a measurement. `watcher` sees everything, and the caller decides step by step what happens
    /// next. No invariants are checked, because the measurement would include their cost.
    pub fn measured(plan: Plan, watcher: Box<dyn Watcher>) -> Self {
        let watch = Watch::measuring(&plan, watcher);
        Self::new(plan, watch)
    }

    /// Runs everything that is due until `end`.
    pub fn run_until(&mut self, end: Nanos) {
        while !self.over && !self.watch.failed() {
            if self.step_programs(end) {
                continue;
            }
            let Some((at, due)) = self.queue.pop(end) else {
                self.now = end;
                return;
            };
            self.now = at;
            self.steps += 1;
            self.handle_event(due);
        }
    }

    /// Begins a fault that does not end.
    pub fn inject(&mut self, fault: Fault) {
        let number = self.plan.schedule.len() as u32;
        self.plan.schedule.push(Timed { at: self.now, cue: None, lasts: None, fault });
        self.begin(number);
    }

    /// Ends the run and returns its result.
    pub fn finish(mut self) -> Outcome {
        for board in &mut self.boards {
            if board.node.is_some() {
                board.ran += self.now - board.running_since;
            }
        }
        let (trace, findings, mut stats) = self.watch.finish(self.now);
        stats.set_election_results(self.master_after, self.voters_after, self.quorum_lost);
        stats.set_service_results(self.serving_after, self.protected_after, self.orphans);
        Outcome {
            findings,
            trace,
            ended: self.now,
            node_time: self.boards.iter().map(|board| board.ran).sum(),
            steps: self.steps,
            messages: self.messages,
            bytes: self.bytes,
            lost: self.net.lost,
            tally: Tally::of(&self.plan.schedule, &self.begun, &self.effective),
            settled_after: self.settled_after,
            deeds: stats,
        }
    }

    fn handle_event(&mut self, due: Due) {
        match due {
            Due::Timer(board) => self.timer(board),
            Due::Arrive(conn, direction) => self.arrive(conn, direction),
            Due::Datagram(number) => self.datagram(number),
            Due::Disk(board, turn) => self.disk_done(board, turn),
            Due::Dial(dial) => self.dial_step(dial),
            Due::Idle(conn, end, count) => {
                if self.net.is_idle(conn, end, count) {
                    self.mark_timeout_effect(conn);
                    self.detach(conn, end, "nothing was heard for too long");
                }
            }
            Due::Close(conn, end) => self.detach(conn, end, "closed by the other side"),
            Due::Late(conn, end) => self.hello_timeout(conn, end),
            Due::Wall(board, process) => self.wall(board, process),
            Due::Start(board) => self.switch_on(board),
            Due::Boot(board, process) => self.boot(board, process),
            Due::Exit(board, process) => self.exit(board, process),
            Due::Resume(board, pause) => self.resume(board, pause),
            Due::Fault(number) => self.begin(number),
            Due::Mend(number) => self.end_fault(number),
            Due::Expect(number) => self.expect(number),
            Due::Task(number) => self.run_task(number),
            Due::Heal => self.heal(),
            Due::Settle => self.settle(),
        }
    }

    fn arrive(&mut self, conn: ConnIndex, direction: u8) {
        let load = match self.net.arrive(self.now, conn, direction, &mut self.queue) {
            Arrival::Nothing => return,
            Arrival::Held => return self.mark_cut_effect(conn, direction),
            Arrival::Load(load) => load,
        };
        let end = 1 - direction;
        let receiver = self.net.end(conn, end);
        if !receiver.open {
            // The host does not know this connection, so it answers that the connection is closed.
            return self.notify_closed(conn, direction);
        }
        match load {
            Load::Frame(frame) => {
                self.wake(receiver.board, crate::board::Wake::Frame(conn, end, frame))
            }
            Load::Fin => {
                self.notify_closed(conn, direction);
                self.detach(conn, end, "closed by the other side");
            }
        }
    }

    /// Tells the end `to` that the other end is closed, if packets pass.
    fn notify_closed(&mut self, conn: ConnIndex, to: u8) {
        let hops = self.net.hops(conn, 1 - to);
        let passes = !self.net.is_lost(conn) && !hops.iter().any(|(a, b)| self.net.is_cut(*a, *b));
        if self.net.end(conn, to).open && passes {
            let takes: Nanos = hops.iter().map(|(a, b)| self.net.round_trip(*a, *b) / 2).sum();
            self.queue.push(self.now + takes, Due::Close(conn, to));
        }
    }

    fn see(&mut self, board: BoardIndex, what: SimEvent<'_>) {
        if let SimEvent::Service(event) = what {
            self.record_service(board, event);
        }
        if let SimEvent::Fault(fault, _) = what {
            self.progress.on_fault(self.now, fault);
        }
        if let Some(programs) = &mut self.programs {
            programs.see(board, &what);
        }
        self.watch.see(self.now, board, what);
        if !self.waiting.is_empty() {
            self.trigger_faults(Observation { at: self.now, board, what });
        }
    }

    /// Begins the faults that have waited for this observation.
    fn trigger_faults(&mut self, seen: Observation<'_>) {
        let (schedule, queue) = (&self.plan.schedule, &mut self.queue);
        let heal_at = self.plan.heal_at.unwrap_or(Nanos::MAX);
        self.waiting.retain(|number| {
            let timed = &schedule[*number as usize];
            let cue = timed.cue.as_ref().filter(|cue| seen.at >= timed.at && cue.is(&seen));
            let Some(cue) = cue else { return true };
            let at = seen.at.saturating_add(cue.plus);
            if at >= heal_at {
                return true;
            }
            queue.push(at, Due::Fault(*number));
            if let Some(lasts) = timed.lasts {
                queue.push(at.saturating_add(lasts), Due::Mend(*number));
            }
            false
        });
    }

    fn report_violation(&mut self, rule: &'static str, board: Option<BoardIndex>, text: String) {
        self.watch.find(self.now, rule, board, text);
    }

    fn board(&mut self, board: BoardIndex) -> &mut Board {
        &mut self.boards[usize::from(board)]
    }

    /// Records the identity that a board has from now on.
    fn register_identity(&mut self, board: BoardIndex) {
        let id = self.boards[usize::from(board)].id;
        self.directory.insert(id, board);
        self.watch.name(board, id);
    }
}
