//! The shim enforces the lease deadline without an agent.

use hedgerow::clock;
use hedgerow::workload::handle::Handle;
use hedgerow::workload::instance::Mode;
use hedgerow::workload::lease::LeaseFile;
use hedgerow::workload::process::Runtime;
use hedgerow::workload::wire::{Cause, Exit, Notice, Request, Termination};
use rustix::process::Signal;

use crate::support::*;

fn notices_until_exit(handle: &mut Handle) -> (Vec<Notice>, Exit) {
    let mut all = Vec::new();
    loop {
        match handle.connection().next_notice(TIMEOUT).unwrap() {
            Some(Notice::Exited(exit)) => return (all, exit),
            Some(notice) => all.push(notice),
            None => panic!("not dead within {TIMEOUT:?}; so far {all:?}"),
        }
    }
}

fn expiry_kills_all(isolate_pids: bool) {
    let board = Board::new();
    let mut instance = board.instance(WITH_DAEMON);
    instance.isolate_pids = isolate_pids;
    let until = clock::now_ns() + LEASE;
    let mut handle = board.runtime.start(&instance, until).unwrap();
    assert_eq!(board.receive(), "daemon");
    let alive = board.alive();
    assert!(alive.len() >= 2, "service and daemon at least");

    let (notices, exit) = notices_until_exit(&mut handle);
    all_end_within(&alive, TIMEOUT);
    assert!(board.alive().is_empty());
    assert_eq!((exit.how, exit.cause), (Termination::Signal(9), Cause::Fenced));
    assert_eq!(exit.bound_broken_ns, None);
    assert!((until - KILL_BOUND..until).contains(&exit.at_ns), "{} of {until}", exit.at_ns);
    assert!(notices.contains(&Notice::Fenced { until }), "{notices:?}");
    assert!(notices.iter().any(|it| matches!(it, Notice::Killed { .. })), "{notices:?}");
}

#[test]
fn expiry_kills_the_service_and_its_daemon_within_d() {
    expiry_kills_all(true);
}

#[test]
fn expiry_kills_them_without_a_pid_namespace_too() {
    expiry_kills_all(false);
}

#[test]
fn keep_running_without_the_fence_outlives_the_deadline_and_comes_back() {
    let board = Board::new();
    let mut instance = board.instance(WITH_DAEMON);
    instance.mode = Mode::KeepRunning;
    let until = clock::now_ns() + LEASE;
    let mut handle = board.runtime.start(&instance, until).unwrap();
    let lease = LeaseFile::open(&handle.files().lease()).unwrap();
    assert_eq!(board.receive(), "daemon");
    let started = handle.connection().next_notice(TIMEOUT).unwrap();
    assert!(matches!(started, Some(Notice::Started { .. })), "{started:?}");
    // This also proves that the test above can see a service that was not killed.
    let mut notice = handle.connection().next_notice(TIMEOUT).unwrap();
    while matches!(notice, Some(Notice::Late { .. })) {
        notice = handle.connection().next_notice(TIMEOUT).unwrap();
    }
    assert_eq!(notice, Some(Notice::Isolated { until }));
    sleep_until(until);
    assert!(board.alive().len() >= 2);
    assert!(handle.status().unwrap().isolated);
    assert!(!lease.valid_now(7), "an isolated service has no valid lease");

    handle.extend(clock::now_ns() + LEASE).unwrap();
    assert!(!handle.status().unwrap().isolated);
    assert!(lease.valid_now(7));
}

#[test]
fn an_extension_keeps_the_service_alive_unless_it_comes_too_late() {
    let board = Board::new();
    let mut handle =
        board.runtime.start(&board.instance("exec sleep 1000"), clock::now_ns() + LEASE).unwrap();
    let lease = LeaseFile::open(&handle.files().lease()).unwrap();
    let first_end = handle.status().unwrap().until.unwrap();
    let until = first_end + 3_000 * MS;
    assert_eq!(handle.extend(until).unwrap(), until);
    assert_eq!(handle.extend(first_end).unwrap(), until, "the deadline never moves back");
    assert_eq!(lease.read().unwrap().valid_until_ns, until - KILL_BOUND);
    sleep_until(first_end - KILL_BOUND + 50 * MS);
    assert!(lease.valid_now(7));
    assert!(!lease.valid_now(8), "the lease belongs to another epoch");

    let exit = wait_exit(&mut handle);
    assert_eq!(exit.cause, Cause::Fenced);
    assert!(exit.at_ns >= until - KILL_BOUND);
    assert_eq!(lease.read().unwrap().valid_until_ns, 0, "the file says that the lease has expired");
    assert!(handle.extend(clock::now_ns() + LEASE).is_err());
}

/// Pauses the shim and the service until the deadline has passed, and continues both.
fn pause_past_deadline(extension: Option<u64>) -> (Board, Handle, Vec<Process>) {
    let board = Board::new();
    let until = clock::now_ns() + LEASE;
    let mut handle = board.runtime.start(&board.instance(WITH_DAEMON), until).unwrap();
    assert_eq!(board.receive(), "daemon");
    let alive = board.alive();
    let shim = Process::of(handle.shim_pid() as i32).unwrap();
    shim.signal(Signal::STOP);
    alive.iter().for_each(|process| process.signal(Signal::STOP));
    if let Some(more) = extension {
        handle.connection().send(Request::Extend { until: until + more }).unwrap();
    }
    sleep_until(until + 50 * MS);
    // The subshell that starts the daemon may be in the list, and ends by itself.
    let left = alive.iter().filter(|process| !process.is_gone()).count();
    assert!(left >= 2, "no process could kill the service and its daemon: {left} are left");
    shim.signal(Signal::CONT);
    alive.iter().for_each(|process| process.signal(Signal::CONT));
    (board, handle, alive)
}

#[test]
fn a_service_that_was_paused_past_its_deadline_dies_when_the_shim_continues() {
    let (board, mut handle, alive) = pause_past_deadline(None);
    let (notices, exit) = notices_until_exit(&mut handle);
    all_end_within(&alive, TIMEOUT);
    assert!(board.alive().is_empty());
    assert!(exit.bound_broken_ns.is_some_and(|by| by >= 50 * MS), "{exit:?}");
    assert!(
        notices.iter().any(|it| matches!(it, Notice::Late { by_ns } if *by_ns > KILL_BOUND / 2))
    );
    assert_eq!(exit.cause, Cause::Fenced);
}

#[test]
fn a_paused_service_with_a_waiting_extension_survives() {
    let (board, mut handle, _) = pause_past_deadline(Some(TIMEOUT.as_nanos() as u64));
    assert!(handle.extend(0).unwrap() > clock::now_ns());
    assert!(board.alive().len() >= 2, "the lease was valid all the time");
}

#[test]
fn a_frozen_service_does_not_run_and_dies_at_its_deadline() {
    let board = Board::new();
    let until = clock::now_ns() + LEASE;
    let script = "say up; i=0; while :; do i=$((i+1)); done";
    let mut handle = board.runtime.start(&board.instance(script), until).unwrap();
    assert_eq!(board.receive(), "up");
    let pid = handle.pid().unwrap();
    let cpu_ticks = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(11).unwrap().parse::<u64>().unwrap()
    };

    handle.freeze().unwrap();
    assert!(handle.status().unwrap().frozen);
    let before = cpu_ticks();
    sleep_until(clock::now_ns() + 200 * MS);
    assert_eq!(cpu_ticks(), before, "a frozen loop uses no CPU time");
    handle.thaw().unwrap();
    let timeout_at = clock::now_ns() + 10_000 * MS;
    while cpu_ticks() == before && clock::now_ns() < timeout_at {
        sleep_until(clock::now_ns() + 10 * MS);
    }
    assert!(cpu_ticks() > before, "the loop runs again: the check above can fail");

    handle.freeze().unwrap();
    let exit = wait_exit(&mut handle);
    assert_eq!((exit.cause, exit.bound_broken_ns), (Cause::Fenced, None));
    assert!(board.alive().is_empty());
}

#[test]
fn without_a_cgroup_and_a_namespace_freezing_works_by_signals() {
    let board = Board::new();
    let mut handle = board.start_uncontained_daemon(long_lease());
    handle.freeze().unwrap();
    handle.stop(std::time::Duration::from_millis(1)).unwrap();
    let exit = wait_exit(&mut handle);
    assert_eq!(exit.cause, Cause::Stopped);
    assert!(board.alive().is_empty());
}
