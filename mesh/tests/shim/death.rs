//! A service survives the crash of its agent, but not the death of its shim.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hedgerow::clock;
use hedgerow::workload::process::{Found, Runtime};
use hedgerow::workload::wire::{Cause, Termination};
use rustix::process::Signal;

use crate::support::*;

const AGENT_FOLDER: &str = "SHIM_TEST_AGENT_FOLDER";

#[test]
fn killing_the_shim_kills_the_service_and_its_daemon_within_d() {
    let board = Board::new();
    let mut handle = board.start(WITH_DAEMON);
    assert_eq!(board.receive(), "daemon");
    let alive = board.alive();
    assert!(alive.len() >= 2);

    handle.connection().abort().unwrap();
    // A dying process has no environment any more, so the search does not find it although it has not ended.
    let deadline = Instant::now() + Duration::from_nanos(KILL_BOUND);
    all_end_within(&alive, Duration::from_nanos(KILL_BOUND));
    board.nothing_is_left_within(deadline.saturating_duration_since(Instant::now()));
    assert!(matches!(board.adopt(), Found::Died { .. }));
}

#[test]
fn uncontained_its_init_still_cleans_up_after_a_killed_shim() {
    let board = Board::new();
    let mut handle = board.start_uncontained_daemon(long_lease());
    assert!(board.alive().len() >= 2);
    assert!(!handle.status().unwrap().containment.pid_namespace);
    handle.connection().abort().unwrap();
    board.nothing_is_left_within(TIMEOUT);
}

/// The negative control for the two tests above: it shows why the PID namespace is needed.
#[test]
fn without_a_namespace_a_daemon_outlives_shim_and_init_killed_together() {
    let board = Board::new();
    let until = long_lease();
    let mut handle = board.start_uncontained_daemon(until);
    let init_pid = parent_of(handle.pid().unwrap());
    let init = Process::of(init_pid).unwrap();
    // A stopped init cannot clean up, and it does not die with the shim.
    init.signal(Signal::STOP);
    // One thread gets the signal. Until that thread runs, the other one could still clean up.
    let is_stopped = |task: fs::DirEntry| {
        fs::read_to_string(task.path().join("status")).unwrap().contains("State:\tT")
    };
    while !fs::read_dir(format!("/proc/{init_pid}/task")).unwrap().flatten().all(is_stopped) {
        assert!(clock::now_ns() < until, "the init does not stop");
        std::thread::sleep(Duration::from_millis(1));
    }
    handle.connection().abort().unwrap();
    assert!(handle.connection().wait_gone(TIMEOUT).unwrap());
    init.signal(Signal::KILL);
    assert!(init.ends_within(TIMEOUT));
    assert!(!board.alive().is_empty(), "the daemon must survive: the checks above can fail");

    // A new agent finds the cgroup by its file, if there was one, and kills its processes.
    let was_in_cgroup = handle.files().cgroup().exists();
    assert!(matches!(board.adopt(), Found::Died { .. }));
    if was_in_cgroup {
        board.nothing_is_left_within(TIMEOUT);
    }
}

#[test]
fn a_service_survives_its_agent_and_the_next_agent_adopts_it() {
    if let Some(folder) = std::env::var_os(AGENT_FOLDER) {
        run_as_agent(&PathBuf::from(folder));
    }
    let name = "death::a_service_survives_its_agent_and_the_next_agent_adopts_it";
    let board = Board::new();
    board.instance("trap 'say term; exit 0' TERM; say up; while :; do sleep 1 & wait $!; done");
    let mut agent = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(AGENT_FOLDER, &board.folder)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let out = BufReader::new(agent.stdout.take().unwrap());
    let output = out
        .lines()
        .map_while(Result::ok)
        .find_map(|line| line.strip_prefix("pid ").map(str::to_owned));
    let pid: u32 = output.unwrap().parse().unwrap();
    assert_eq!(board.receive(), "up");
    agent.kill().unwrap();
    agent.wait().unwrap();

    let Found::Running(mut handle) = board.adopt() else { panic!("not running") };
    assert_eq!(handle.pid(), Some(pid));
    let shim = format!("/proc/{}", handle.shim_pid());
    for process in [&shim, &format!("/proc/{pid}")] {
        let Ok(list) = fs::read_dir(format!("{process}/fd")) else { continue };
        let files: Vec<PathBuf> =
            list.filter_map(|entry| fs::read_link(entry.unwrap().path()).ok()).collect();
        assert!(!files.contains(&board.folder.join("of-the-agent")), "{files:?}");
    }
    let status = fs::read_to_string(format!("{shim}/status")).unwrap();
    assert!(status.contains("Threads:\t1\n"), "{status}");
    // From `/proc`, because inside the PID namespace a session from outside has the number 0.
    assert_ne!(session_of(handle.shim_pid()), session_of(std::process::id()));

    handle.stop(TIMEOUT).unwrap();
    assert_eq!(board.receive(), "term");
    let exit = wait_exit(&mut handle);
    assert_eq!((exit.how, exit.cause), (Termination::Code(0), Cause::Stopped));
    hedgerow_testkit::until("the exit is written", || handle.files().exit().exists());
    assert!(matches!(board.adopt(), Found::Ended { exit, .. } if exit.pid == Some(pid)));
}

/// The agent of the test above, which starts itself as a second process.
fn run_as_agent(folder: &Path) -> ! {
    let board = Board::at(folder);
    let leaked = File::create(board.folder.join("of-the-agent")).unwrap();
    // Simulates a descriptor that was inherited without close-on-exec.
    rustix::io::fcntl_setfd(&leaked, rustix::io::FdFlags::empty()).unwrap();
    let script = fs::read_to_string(board.state("run.sh")).unwrap();
    let handle = board.start(&script);
    println!("\npid {}", handle.pid().unwrap());
    loop {
        std::thread::park();
    }
}

#[test]
fn a_second_shim_is_refused_while_the_first_one_lives() {
    let board = Board::new();
    // The shell must read the script before it is replaced.
    let mut first = board.start_until_up("say up; exec sleep 1000");
    let until = long_lease();
    let again = board.runtime.start(&board.instance("exec sleep 1000"), until);
    assert!(again.unwrap_err().to_string().contains("living shim"));
    first.kill().unwrap();
    let exit = wait_exit(&mut first);
    assert_eq!((exit.how, exit.cause), (Termination::Signal(9), Cause::Killed));
    // At once, while the first shim may still be ending.
    let mut second = board.start("exec sleep 1000");
    assert_ne!(first.shim_pid(), second.shim_pid());
    assert!(second.status().unwrap().pid.is_some());
}

#[test]
fn the_service_has_the_priority_of_the_agent_and_not_of_the_shim() {
    let board = Board::new();
    let handle = board.start("exec sleep 1000");
    let nice = |pid: u32| field(pid, 16);
    assert_eq!(nice(handle.pid().unwrap()), nice(std::process::id()));
    assert!(nice(handle.shim_pid()) <= nice(std::process::id()));
}

fn parent_of(pid: u32) -> i32 {
    field(pid, 1)
}

fn session_of(pid: u32) -> i32 {
    field(pid, 3)
}

/// Field `index` of `/proc/PID/stat`, counted from the state on.
fn field(pid: u32, index: usize) -> i32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.split(' ').nth(index).unwrap().parse().unwrap()
}
