//! `cargo bench -p edge-app`: measures the resource use of the application and the outages that clients see, with three
//! local boards.
//!
//! `cargo bench -p edge-app -- rolling` measures only the restart of all boards.

#![allow(clippy::expect_used, reason = "a measurement that fails shall say where")]

#[path = "../tests/site/mod.rs"]
#[allow(dead_code, reason = "shared with the test, which uses more of it")]
mod site;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use site::{Client, Site, Writer};

/// The ports of two releases.
const PORTS: [u16; 2] = [28_321, 28_322];
/// How long each rate is measured.
const MEASURE_TIME: Duration = Duration::from_secs(5);
/// The pause between two changes. A restarted board needs this time before it takes part in the mesh again.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How often each gap is measured.
const ROUNDS: usize = ORDERS.len();
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

fn main() {
    let mut site = Site::start(Path::new(env!("CARGO_BIN_EXE_edge-app")), 3, PORTS[0]);
    if std::env::args().any(|word| word == "rolling") {
        return rolling(&mut site);
    }
    idle(&site);
    for clients in [1, 16, 64] {
        println!("{clients} clients: {:.0} acknowledged writes a second", rate(&site, clients));
    }
    gaps(&mut site, "the board is killed", |site, _| {
        let active = site.settled();
        site.kill(active);
        site.settled_without(active);
        site.up(active, PORTS[0], &[]);
    });
    gaps(&mut site, "the board is stopped", |site, _| {
        let active = site.settled();
        site.stop(active);
        site.up(active, PORTS[0], &[]);
    });
    rolling(&mut site);
    gaps(&mut site, "a new release has another port", |site, round| {
        let port = PORTS[(round + 1) % 2];
        for number in 0..3 {
            site.stop(number);
            site.restart(number, port);
        }
        site.sockets.serves_at(port);
    });
}

/// Restarts all boards one after the other, in every order. Then measures the shutdown of each board in a stable mesh.
fn rolling(site: &mut Site) {
    gaps(site, "all boards restart", |site, round| {
        for number in ORDERS[round] {
            site.stop(number);
            site.restart(number, PORTS[0]);
        }
    });
    let stops = (0..ROUNDS).map(|round| {
        sleep(SETTLE_TIME);
        let started = Instant::now();
        site.stop(round % 3);
        let took = started.elapsed().as_secs_f64();
        site.restart(round % 3, PORTS[0]);
        took
    });
    println!("a shutdown takes {}", median_and_worst(stops.collect()));
}

/// The memory and the processor time of each board without clients.
fn idle(site: &Site) {
    let active = site.settled();
    let before: Vec<f64> = (0..3).map(|number| seconds(site, number)).collect();
    sleep(MEASURE_TIME * 2);
    for (number, before) in before.into_iter().enumerate() {
        let cpu_share = (seconds(site, number) - before) / (MEASURE_TIME * 2).as_secs_f64();
        let role = if number == active { "the board with the engine" } else { "another board" };
        println!("{role}: {:.1} % of a core, {:.0} MB", cpu_share * 100.0, megabytes(site, number));
    }
}

/// The processor time of a board since its start, in seconds.
fn seconds(site: &Site, number: usize) -> f64 {
    const TICKS_A_SECOND: f64 = 100.0;
    let text = read(site, number, "stat");
    // User time and system time.
    let times = text.rsplit(')').next().expect("fields").split(' ').skip(12).take(2);
    times.map(|ticks| ticks.parse::<f64>().expect("a number")).sum::<f64>() / TICKS_A_SECOND
}

fn megabytes(site: &Site, number: usize) -> f64 {
    let text = read(site, number, "status");
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its memory");
    line.trim_end_matches("kB").trim().parse::<f64>().expect("a number") / 1024.0
}

fn read(site: &Site, number: usize, file: &str) -> String {
    let id = site.process(number).expect("a board that runs");
    fs::read_to_string(format!("/proc/{id}/{file}")).expect("a process of this user")
}

/// Acknowledged writes a second.
fn rate(site: &Site, clients: usize) -> f64 {
    let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
    let started = Instant::now();
    scope(|scope| {
        for client in 0..clients {
            let (stop, count) = (&stop, &count);
            scope.spawn(move || {
                let (mut connection, rule) = (Client::new(&site.sockets), format!("rate-{client}"));
                // Each write changes the state, which stays small.
                let written = (0..).map(|above| connection.set(&rule, above));
                let all = written.take_while(|_| !stop.load(Ordering::Relaxed));
                count.fetch_add(all.filter(|done| *done).count() as u64, Ordering::Relaxed);
            });
        }
        sleep(MEASURE_TIME);
        stop.store(true, Ordering::Relaxed);
    });
    count.into_inner() as f64 / started.elapsed().as_secs_f64()
}

/// Prints the longest time without an acknowledged write during `disrupt`, over several rounds.
fn gaps(site: &mut Site, label: &str, disrupt: impl Fn(&mut Site, usize)) {
    let gaps: Vec<f64> = (0..ROUNDS)
        .map(|round| {
            sleep(SETTLE_TIME);
            site.settled();
            let writer = Writer::start(&site.sockets, "gap");
            disrupt(site, round);
            site.settled();
            writer.end().gap.as_secs_f64()
        })
        .collect();
    println!("{label}: no acknowledged write for {}", median_and_worst(gaps));
}

fn median_and_worst(mut seconds: Vec<f64>) -> String {
    seconds.sort_by(f64::total_cmp);
    format!("{:.2} s (median), {:.2} s (worst)", seconds[ROUNDS / 2], seconds[ROUNDS - 1])
}
