//! A week of one service under the real policies for scaling, on modelled boards: energy and late requests.
//!
//! `cargo run --release -p hedgerow-netsim --example week`
//!
//! The nodes do not run, since a week of their messages takes an hour. `docs/design/scaling.md` describes the model.

use std::f64::consts::TAU;

use hedgerow_core::base::machine::Time;
use hedgerow_core::policy::scaling::{
    Fill, INTERVAL, InstanceLoad, Proposal, Readiness, ServiceLoad, View, built_in,
};
use hedgerow_netsim::seed::{Purpose, Stream};

const DAY: u64 = 86_400;
const TICK: u64 = INTERVAL.as_secs();
const HISTORY_STEP: u64 = 240;

const IDLE_WATTS: f64 = 3.0;
const BUSY_WATTS: f64 = 6.0;
const ASLEEP_WATTS: f64 = 0.4;
const WAKE_SECONDS: u64 = 60;
const IDLE_SECONDS: u64 = 60;
const START_SECONDS: u64 = 2;
/// They never sleep.
const VOTERS: usize = 3;

/// What one instance can answer in a second.
const RATE: f64 = 50.0;
/// A later answer is late, seconds. The target is met if 95 % are not.
const TARGET: f64 = 0.5;
/// Clients give up after so many seconds.
const TIMEOUT: f64 = 10.0;

/// Instance N runs on board N.
#[derive(Clone, Copy, Default)]
struct Board {
    serves_at: u64,
    up_at: u64,
    asleep_at: u64,
}

#[derive(Default)]
struct Totals {
    watt_seconds: f64,
    requests: f64,
    late: f64,
    /// From the third day on.
    late_later: f64,
}

struct Mesh {
    boards: Vec<Board>,
    count: usize,
    /// Seconds of work that wait.
    backlog: f64,
    totals: Totals,
}

/// The share of all boards that the clients want: a sine with its peak at 14:00, and a step from 08:00 to 18:00.
fn demand(now: u64) -> f64 {
    let hour = (now % DAY) as f64 / 3600.0;
    let step = if (8.0..18.0).contains(&hour) { 0.25 } else { 0.0 };
    let varies = |key, percent: u64| {
        let draw = Stream::new(1, Purpose::Services, percent, key).below(2 * percent + 1);
        (100 - percent + draw) as f64 / 100.0
    };
    (0.25 + 0.2 * ((hour - 8.0) / 24.0 * TAU).sin() + step) * varies(now / DAY, 10) * varies(now, 3)
}

impl Mesh {
    /// One tick. Returns the cores that were used, and by how many instances.
    fn serve(&mut self, now: u64) -> (f64, usize) {
        let (wanted, tick) = (demand(now) * self.boards.len() as f64, TICK as f64);
        let serving = self.boards[..self.count].iter().filter(|it| it.serves_at <= now).count();
        let cores = serving as f64;
        let used = (wanted + self.backlog / tick).min(cores);
        self.backlog = (self.backlog + (wanted - used) * tick).clamp(0.0, TIMEOUT * cores);
        // Each instance is an M/M/1 queue behind the backlog.
        let (free, left) = (1.0 - wanted / cores, TARGET - self.backlog / cores);
        let late = (-RATE * free.max(0.0) * left.max(0.0)).exp();
        let requests = wanted * RATE * tick;
        self.totals.requests += requests;
        self.totals.late += requests * late;
        self.totals.late_later += if now >= 2 * DAY { requests * late } else { 0.0 };
        let mut watts = used * (BUSY_WATTS - IDLE_WATTS);
        for (number, board) in self.boards.iter_mut().enumerate() {
            if number < self.count.max(VOTERS) {
                board.asleep_at = now + TICK + IDLE_SECONDS;
            }
            watts += match now {
                _ if now < board.up_at => BUSY_WATTS,
                _ if now < board.asleep_at => IDLE_WATTS,
                _ => ASLEEP_WATTS,
            };
        }
        self.totals.watt_seconds += watts * tick;
        (used, serving)
    }

    fn resize(&mut self, now: u64, count: usize) {
        for board in self.boards.iter_mut().take(count).skip(self.count) {
            if now >= board.asleep_at {
                board.up_at = now + WAKE_SECONDS;
            }
            board.serves_at = board.up_at.max(now) + START_SECONDS;
        }
        self.count = count.max(self.count - 1);
    }

    fn instances(&self, now: u64, each: f64) -> Vec<InstanceLoad> {
        let instance = |board: &Board| {
            let mut it = InstanceLoad::default();
            match board.serves_at <= now {
                true => it.cpu = Some(Fill { used: (each * 1e3) as u64, total: 1000 }),
                false => it.readiness = Readiness::Starts,
            }
            it
        };
        self.boards[..self.count].iter().map(instance).collect()
    }
}

/// Without a policy, each board runs an instance all the time.
fn week(boards: u16, policy: &str) -> Totals {
    let (count, mut policy) = (usize::from(boards), built_in(policy));
    let all = vec![Board::default(); count];
    let mut mesh = Mesh { boards: all, count, backlog: 0.0, totals: Totals::default() };
    let (mut view, mut service) = (View::default(), ServiceLoad::default());
    (service.scaling.max, service.scaling.millicores) = (boards, 1000);
    service.history.step = HISTORY_STEP;
    view.services.push(service);
    let (mut history, mut sum) = (Vec::new(), 0.0);
    for now in (TICK..=7 * DAY).step_by(TICK as usize) {
        let (used, serving) = mesh.serve(now);
        let Some(policy) = &mut policy else { continue };
        sum += used * 1e3 * TICK as f64 / HISTORY_STEP as f64;
        if now.is_multiple_of(HISTORY_STEP) {
            history.push(Some(std::mem::take(&mut sum) as u32));
            view.services[0].history.millicores = history.as_slice().into();
        }
        view.unix = Some(now);
        view.services[0].instances = mesh.instances(now, used / serving as f64);
        for proposal in policy.decide(Time(now * 1_000_000_000), &view) {
            if let Proposal::Count { count, .. } = proposal {
                mesh.resize(now, count.into());
            }
        }
    }
    mesh.totals
}

fn main() {
    println!("boards  policy      modelled kWh  saved  late  late from the third day");
    for boards in [8, 20] {
        let all_on = week(boards, "all on").watt_seconds;
        for policy in ["all on", "reactive", "predictive"] {
            let Totals { watt_seconds, requests, late, late_later } = week(boards, policy);
            let (energy, saved) = (watt_seconds / 3.6e6, 100.0 * (1.0 - watt_seconds / all_on));
            let late = 100.0 * late / requests;
            println!(
                "{boards:6}  {policy:10}  {energy:12.2}  {saved:3.0} %  {late:.2} %  {late_later:.0}"
            );
        }
    }
}
