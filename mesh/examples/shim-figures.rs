//! Measures the shim on this board.
//!
//! `cargo run --release -p hedgerow --no-default-features --features workloads,measure --example shim-figures [RUNS]`
//!
//! Prints one line for each value: the time for a start, a kill, a kill by the shim's death, a kill at lease expiry
//! (fence), also after a pause, and a freeze (p50, p99, worst of RUNS, 50 by default), and the memory of shim and init.
//! "Late" is the delay after the deadline. Exits with 1 if the fence after a pause takes more than 50 ms.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use hedgerow::clock::{self, Timer};
use hedgerow::workload::handle::Handle;
use hedgerow::workload::instance::{Instance, Limits, Mode};
use hedgerow::workload::process::{ProcessRuntime, Runtime};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

const KILL_BOUND_MS: u32 = 200;
const WAIT: Duration = Duration::from_secs(20);
const PAUSE_BOUND_MS: f64 = 50.0;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    // This example is also the shim that it measures.
    if let Some(code) = hedgerow::workload::dispatch(std::env::args_os().skip(1)) {
        return code;
    }
    let runs = std::env::args().nth(1).and_then(|runs| runs.parse().ok()).unwrap_or(50);
    match measure(runs) {
        Ok(worst_pause_ms) if worst_pause_ms <= PAUSE_BOUND_MS => ExitCode::SUCCESS,
        Ok(worst_pause_ms) => {
            eprintln!("a pause was handled only after {worst_pause_ms:.1} ms");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(runs: usize) -> Result<f64> {
    let folder = hedgerow_testkit::temp_dir();
    let runtime = ProcessRuntime::new(&std::env::current_exe()?, folder.path())?;
    println!("{}", serde_json::json!(runtime.probe()?));
    let mut samples: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for _ in 0..runs {
        let began = clock::now_ns();
        let mut handle = runtime.prepare(&instance())?;
        samples.entry("1 prepare: spawn a shim").or_default().push(ms_since(began));
        let began = clock::now_ns();
        handle.start(began + 20_000_000_000)?;
        samples.entry("2 start: ask to exec").or_default().push(ms_since(began));
        let began = clock::now_ns();
        handle.freeze()?;
        samples.entry("3 freeze").or_default().push(ms_since(began));
        handle.thaw()?;
        let began = clock::now_ns();
        handle.kill()?;
        let exit = handle.wait_exit(WAIT)?.ok_or("not dead")?;
        samples.entry("4 kill: ask to confirmed").or_default().push(ms(exit.at_ns - began));

        samples.entry("5 fence: late").or_default().push(fence(&runtime, None)?);
        let pause = Duration::from_millis(300);
        samples
            .entry("6 fence after a pause: late")
            .or_default()
            .push(fence(&runtime, Some(pause))?);

        let mut handle = runtime.start(&instance(), clock::now_ns() + 20_000_000_000)?;
        let service = process(handle.pid())?;
        let began = clock::now_ns();
        handle.connection().abort()?;
        wait(&service)?;
        samples.entry("7 shim killed: service gone").or_default().push(ms_since(began));
        runtime.adopt()?;
    }
    for (name, samples) in &mut samples {
        samples.sort_by(f64::total_cmp);
        let at = |percent: usize| samples[(samples.len() * percent).div_ceil(100).max(1) - 1];
        println!("{name}: p50 {:.2} p99 {:.2} worst {:.2} ms", at(50), at(99), at(100));
    }
    memory(&mut runtime.start(&instance(), clock::now_ns() + 20_000_000_000)?)?;
    folder.close()?;
    let pauses = &samples["6 fence after a pause: late"];
    Ok(pauses[(pauses.len() * 99).div_ceil(100).max(1) - 1])
}

/// The time from the deadline until all processes are confirmed dead, milliseconds. If a pause spans the deadline, the
/// time counts from the end of the pause.
fn fence(runtime: &ProcessRuntime, pause: Option<Duration>) -> Result<f64> {
    let mut handle = runtime.prepare(&instance())?;
    // The lease is long enough for a start on a busy board.
    let until = clock::now_ns() + 5 * u64::from(KILL_BOUND_MS) * 1_000_000;
    handle.start(until)?;
    let mut due = until - u64::from(KILL_BOUND_MS) * 1_000_000;
    if let Some(pause) = pause {
        // The service resumes before the shim, which is the worst case.
        let paused = [process(handle.pid())?, process(Some(handle.shim_pid()))?];
        paused.iter().try_for_each(|it| pidfd_send_signal(it, Signal::STOP))?;
        sleep_until(until + u64::try_from(pause.as_nanos())?)?;
        due = clock::now_ns();
        paused.iter().try_for_each(|it| pidfd_send_signal(it, Signal::CONT))?;
    }
    let exit = handle.wait_exit(WAIT)?.ok_or("not dead")?;
    Ok(ms(exit.at_ns - due))
}

fn memory(handle: &mut Handle) -> Result<()> {
    let service = handle.pid().ok_or("no pid")?;
    let stat = fs::read_to_string(format!("/proc/{service}/stat"))?;
    let init =
        stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1)).ok_or("no parent")?;
    for (name, pid) in [("shim", handle.shim_pid().to_string()), ("init", init.to_owned())] {
        let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
        let kept = ["Rss", "Pss", "Private_Clean", "Private_Dirty"];
        let lines = rollup
            .lines()
            .filter(|line| kept.iter().any(|key| line.starts_with(&format!("{key}:"))));
        let samples: Vec<String> =
            lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        println!("memory of the {name}: {}", samples.join(", "));
    }
    handle.kill()?;
    handle.wait_exit(WAIT)?;
    Ok(())
}

fn instance() -> Instance {
    Instance {
        service: "figures".to_owned(),
        ordinal: 0,
        epoch: 1,
        node: "here".to_owned(),
        command: ["sh", "-c", "(setsid sleep 1000 &) ; while :; do sleep 1000; done"]
            .map(str::to_owned)
            .to_vec(),
        env: BTreeMap::new(),
        folder: PathBuf::from("/"),
        kill_bound_ms: KILL_BOUND_MS,
        mode: Mode::Fence,
        limits: Limits::default(),
        ports: BTreeMap::new(),
        spec: String::new(),
        isolate_pids: true,
    }
}

fn process(pid: Option<u32>) -> Result<OwnedFd> {
    let pid = Pid::from_raw(i32::try_from(pid.ok_or("no pid")?)?).ok_or("pid 0")?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

fn wait(process: &OwnedFd) -> Result<()> {
    poll(&mut [PollFd::new(process, PollFlags::IN)], None)?;
    Ok(())
}

fn sleep_until(at: u64) -> Result<()> {
    let mut timer = Timer::new()?;
    while clock::now_ns() < at {
        timer.arm(at)?;
        poll(&mut [PollFd::new(&timer, PollFlags::IN)], None)?;
        timer.clear();
    }
    Ok(())
}

fn ms_since(began: u64) -> f64 {
    ms(clock::now_ns() - began)
}

fn ms(ns: u64) -> f64 {
    ns as f64 / 1e6
}
