//! A stalled disk does not delay a kill. And an agent that keeps its sockets off the disk still adopts the instances of
//! an earlier agent that kept all files on the disk.

use std::fs::{self, File};
use std::path::PathBuf;

use hedgerow::clock;
use hedgerow::workload::process::{Found, ProcessRuntime, Runtime};
use hedgerow::workload::wire::{Cause, Termination};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::support::*;

/// A runtime with a separate folder for sockets. Its disk folder is the folder in which `board.runtime` keeps all
/// files.
fn split_runtime(board: &Board) -> (ProcessRuntime, PathBuf) {
    let (live, disk) = (board.folder.join("live"), board.folder.join("run"));
    (ProcessRuntime::new(&program(), &live).unwrap().with_disk(&disk), disk)
}

#[test]
fn a_service_dies_in_time_while_the_disk_with_its_log_stalls() {
    let board = Board::new();
    let (runtime, disk) = split_runtime(&board);
    // A write to this log blocks until there is a reader. That simulates a stalled SD card.
    let log = disk.join("svc.0/service.log");
    fs::create_dir_all(disk.join("svc.0")).unwrap();
    mknodat(CWD, &log, FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    let stalled = File::options().read(true).write(true).open(&log).unwrap();

    let instance = board.instance("say up; yes 'a service that talks a lot'");
    let until = clock::now_ns() + LEASE;
    let mut handle = runtime.start(&instance, until).unwrap();
    assert_eq!(board.receive(), "up");
    let exit = wait_exit(&mut handle);
    assert_eq!((exit.cause, exit.bound_broken_ns), (Cause::Fenced, None));
    assert!(board.alive().is_empty());
    assert!(!handle.files().exit().exists(), "the disk must stall: the check above can fail");
    drop(stalled);
}

#[test]
fn what_an_earlier_agent_keeps_on_the_disk_is_adopted() {
    let board = Board::new();
    let mut handle = board.start_until_up("say up; exec sleep 1000");

    let (runtime, _) = split_runtime(&board);
    let mut found = runtime.adopt().unwrap();
    assert!(matches!(&found[..], [Found::Running(it)] if it.pid() == handle.pid()), "{found:?}");
    let until = long_lease();
    let instance = board.instance("say again; exec sleep 1000");
    let again = runtime.start(&instance, until);
    assert!(again.unwrap_err().to_string().contains("living shim"));
    found.clear();

    handle.kill().unwrap();
    assert_eq!(wait_exit(&mut handle).how, Termination::Signal(9));
    let mut handle = runtime.start(&instance, until).unwrap();
    assert_eq!(board.receive(), "again");
    let found = runtime.adopt().unwrap();
    assert!(matches!(&found[..], [Found::Running(it)] if it.pid() == handle.pid()), "{found:?}");
    handle.kill().unwrap();
    wait_exit(&mut handle);
    assert!(handle.files().exit().starts_with(board.folder.join("run")));
    hedgerow_testkit::until("the exit is written", || handle.files().exit().exists());
    assert!(matches!(&runtime.adopt().unwrap()[..], [Found::Ended { .. }]));
}
