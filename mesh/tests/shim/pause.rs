//! Only a new lease continues a paused service.

use std::fs;

use hedgerow::clock;
use hedgerow::workload::handle::Handle;
use hedgerow::workload::lease::LeaseFile;
use hedgerow::workload::process::{Found, Runtime};
use hedgerow::workload::wire::{Cause, Notice, Request};

use crate::support::*;

/// Leaves the file `ran` once it sees the file `go` or its stop signal.
const SCRIPT: &str =
    "trap ': > ran' TERM; until [ -e go ]; do sleep 0.02; done; : > ran; say ran; sleep 1000";

fn await_pause(handle: &mut Handle) {
    while handle.connection().next_notice(TIMEOUT).unwrap().unwrap() != Notice::Paused {}
}

/// Runs the script until its lease is over. None: this computer has no freezer.
fn paused(board: &Board, script: &str) -> Option<Handle> {
    let (runtime, until) = (board.runtime.clone().with_pauses(true), clock::now_ns() + LEASE);
    let mut instance = board.instance(script);
    // A busy computer needs time to confirm the freeze.
    instance.kill_bound_ms = 1_500;
    let mut handle = runtime.start(&instance, until).unwrap();
    let containment = &handle.status().unwrap().containment;
    if !containment.cgroup || !containment.pid_namespace {
        hedgerow_testkit::skip("no cgroup here, or no PID namespace");
        return None;
    }
    await_pause(&mut handle);
    sleep_until(until);
    fs::write(board.state("go"), "").unwrap();
    Some(handle)
}

fn assert_has_not_run(board: &Board) {
    sleep_until(clock::now_ns() + 200 * MS);
    assert!(!board.state("ran").exists());
}

fn assert_killed_without_running(board: &Board, mut handle: Handle) {
    assert_eq!(wait_exit(&mut handle).cause, Cause::Fenced);
    board.nothing_is_left_within(TIMEOUT);
    assert_has_not_run(board);
}

#[test]
fn the_lease_of_a_new_agent_continues_the_service_and_nothing_else_does() {
    let board = Board::new();
    let Some(mut old) = paused(&board, SCRIPT) else { return };
    let lease = LeaseFile::open(&old.files().lease()).unwrap();
    old.connection().call(Request::KeepPaused, TIMEOUT).unwrap();
    old.freeze().unwrap();
    old.thaw().unwrap();
    assert!(old.extend(clock::now_ns()).is_err() && !lease.valid_now(7));
    assert_has_not_run(&board);

    let Found::Running(mut new) = board.adopt() else { panic!("it has ended") };
    await_pause(&mut new);
    new.freeze().unwrap();
    new.extend(clock::now_ns() + 5 * LEASE).unwrap();
    // The capture is not over yet.
    assert_has_not_run(&board);
    new.thaw().unwrap();
    assert_eq!(board.receive(), "ran");
    assert!(lease.valid_now(7));
}

#[test]
fn a_paused_service_gets_no_stop_signal() {
    let board = Board::new();
    let Some(mut handle) = paused(&board, SCRIPT) else { return };
    handle.stop(TIMEOUT * 2).unwrap();
    assert_killed_without_running(&board, handle);
}

#[test]
fn a_service_that_no_agent_keeps_is_killed() {
    let board = Board::new();
    let Some(handle) = paused(&board, SCRIPT) else { return };
    assert_killed_without_running(&board, handle);
}

#[test]
fn a_paused_service_dies_with_its_shim() {
    let board = Board::new();
    let Some(mut handle) = paused(&board, SCRIPT) else { return };
    handle.connection().abort().unwrap();
    board.nothing_is_left_within(TIMEOUT);
    assert_has_not_run(&board);
}

#[test]
fn a_service_that_has_left_its_cgroup_is_killed() {
    let board = Board::new();
    let script = format!("echo 0 > $(cat ../run/svc.0/cgroup)/../cgroup.procs; {SCRIPT}");
    let Some(handle) = paused(&board, &script) else { return };
    assert_killed_without_running(&board, handle);
}
