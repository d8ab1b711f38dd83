//! A week of one service under the real policies for scaling, on modelled boards: energy and late requests.
//!
//! `cargo run --release -p hedgerow-netsim --example week`
//!
//! With `-- --csv`, the program prints a time series instead of the sums.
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
/// The seconds of one row of the CSV.
const ROW_STEP: u64 = 600;

const IDLE_WATTS: f64 = 3.0;
const BUSY_WATTS: f64 = 6.0;
const ASLEEP_WATTS: f64 = 0.4;
const WAKE_SECONDS: u64 = 60;
const IDLE_SECONDS: u64 = 60;
const START_SECONDS: u64 = 2;
/// Voters never sleep.
const VOTERS: usize = 3;

/// What one instance can answer in a second.
const RATE: f64 = 50.0;
/// The latency target, in seconds. A slower answer is late. The target is met if 95 % of the answers are in time.
const TARGET: f64 = 0.5;
/// Clients give up after this many seconds.
const TIMEOUT: f64 = 10.0;

/// Instance N runs on board N.
#[derive(Clone, Copy, Default)]
struct Board {
    serves_at: u64,
    up_at: u64,
    asleep_at: u64,
}

/// What decides the number of instances.
#[derive(Clone, Copy)]
enum Count {
    /// This share of the boards, rounded up.
    Fixed(f64),
    /// The built-in policy of that name.
    Policy,
}

/// The demand is never above 80 % of all boards, and its mean is 35 %.
const POLICIES: [(&str, Count); 5] = [
    ("all on", Count::Fixed(1.0)),
    ("fixed for the peak", Count::Fixed(0.8)),
    ("fixed at half", Count::Fixed(0.5)),
    ("reactive", Count::Policy),
    ("predictive", Count::Policy),
];

/// The sums of one [`ROW_STEP`].
#[derive(Clone, Copy, Default, PartialEq, Debug)]
struct Totals {
    watt_seconds: f64,
    requests: f64,
    late: f64,
    instance_seconds: f64,
    awake_seconds: f64,
    /// The maximum over the ticks of the row.
    p95_seconds: f64,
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
        self.totals.instance_seconds += cores * tick;
        let p95 = self.backlog / cores + 20.0_f64.ln() / (RATE * free.max(0.0));
        self.totals.p95_seconds = self.totals.p95_seconds.max(p95.min(TIMEOUT));
        let mut watts = used * (BUSY_WATTS - IDLE_WATTS);
        for (number, board) in self.boards.iter_mut().enumerate() {
            if number < self.count.max(VOTERS) {
                board.asleep_at = now + TICK + IDLE_SECONDS;
            }
            self.totals.awake_seconds += if now < board.asleep_at { tick } else { 0.0 };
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

/// One row for each [`ROW_STEP`] of these days. A policy begins with an instance on each board.
fn run(boards: u16, (name, count): (&str, Count), days: u64) -> Vec<Totals> {
    let (count, mut policy) = match count {
        Count::Fixed(share) => ((f64::from(boards) * share).ceil() as usize, None),
        Count::Policy => (boards.into(), built_in(name)),
    };
    let all = vec![Board::default(); boards.into()];
    let mut mesh = Mesh { boards: all, count, backlog: 0.0, totals: Totals::default() };
    let (mut view, mut service) = (View::default(), ServiceLoad::default());
    (service.scaling.max, service.scaling.millicores) = (boards, 1000);
    service.history.step = HISTORY_STEP;
    view.services.push(service);
    let (mut rows, mut history, mut sum) = (Vec::new(), Vec::new(), 0.0);
    for now in (TICK..=days * DAY).step_by(TICK as usize) {
        let (used, serving) = mesh.serve(now);
        rows.extend(now.is_multiple_of(ROW_STEP).then(|| std::mem::take(&mut mesh.totals)));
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
    rows
}

fn sum(rows: &[Totals], metric: fn(&Totals) -> f64) -> f64 {
    rows.iter().map(metric).sum()
}

fn print_sums() {
    println!("boards  policy              modelled kWh  saved     late  late from the third day");
    for boards in [8, 20] {
        let mut all_on = None;
        for policy @ (name, _) in POLICIES {
            let rows = run(boards, policy, 7);
            let energy = sum(&rows, |it| it.watt_seconds) / 3.6e6;
            let saved = 100.0 * (1.0 - energy / *all_on.get_or_insert(energy));
            let late = 100.0 * sum(&rows, |it| it.late) / sum(&rows, |it| it.requests);
            let later = sum(&rows[(2 * DAY / ROW_STEP) as usize..], |it| it.late);
            println!(
                "{boards:6}  {name:18}  {energy:12.2}  {saved:3.0} %  {late:5.2} %  {later:.0}"
            );
        }
    }
}

fn print_time_series() {
    println!("policy,second,requests,late,worst_p95_ms,instances,boards_awake,watts");
    for policy @ (name, _) in POLICIES {
        for (second, row) in (0..).step_by(ROW_STEP as usize).zip(run(8, policy, 7)) {
            let (Totals { requests, late, .. }, p95) = (row, row.p95_seconds * 1e3);
            let [instances, awake, watts] =
                [row.instance_seconds, row.awake_seconds, row.watt_seconds]
                    .map(|it| it / ROW_STEP as f64);
            println!(
                "{name},{second},{requests:.1},{late:.1},{p95:.0},{instances:.2},{awake:.2},{watts:.3}"
            );
        }
    }
}

fn main() -> anyhow::Result<()> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => print_sums(),
        [option] if option == "--csv" => print_time_series(),
        _ => anyhow::bail!("give no argument for the sums, or `--csv` for the course of the week"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "exhaustive"]
    fn policies_save_energy_and_only_a_forecast_is_ready_for_the_step() {
        let [all_on, peak, half, reactive, predictive] =
            POLICIES.map(|policy| run(8, policy, 3).split_off((2 * DAY / ROW_STEP) as usize));
        let energy = |rows: &[Totals]| sum(rows, |it| it.watt_seconds);
        let late = |rows: &[Totals]| sum(rows, |it| it.late) / sum(rows, |it| it.requests);
        assert!(energy(&reactive) < energy(&peak) && energy(&predictive) < energy(&peak));
        assert!(energy(&peak) < energy(&all_on));
        assert!(late(&half) > 0.05 && late(&reactive) < 0.05);
        assert!(late(&predictive) < late(&reactive) / 2.0);
        assert!(predictive.iter().all(|it| it.awake_seconds >= it.instance_seconds));
    }

    #[test]
    fn two_runs_are_equal() {
        let day = || run(8, ("reactive", Count::Policy), 1);
        assert_eq!(day(), day());
    }
}
