//! The demo runs to its end, and leaves nothing behind, even if it is killed.

mod stay;

use std::process::{Child, Stdio};

use hedgerow_testkit::{TempDir, children, finish_within, is_alive, temp_dir, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::demo::{DEMO_TIMEOUT, demo, leftovers};
use crate::harness::program::assert_fits_screen;

#[test]
fn a_demo_that_is_interrupted_or_killed_leaves_no_process_behind() {
    for (signal, code) in [(Signal::INT, Some(1)), (Signal::KILL, None)] {
        let dir = temp_dir();
        let mut command = demo(&dir, &["--nodes", "3"]);
        let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut harness: Child = quiet.spawn().unwrap();
        let mut boards = Boards(Vec::new());
        until("three boards run", || {
            boards.0 = children(harness.id());
            let sockets = (1..=3).filter(|n| socket_exists(&dir, *n)).count();
            sockets == 3 && boards.0.len() == 3
        });
        kill_process(Pid::from_child(&harness), signal).unwrap();
        assert_eq!(harness.wait().unwrap().code(), code);
        until("its boards are gone", || !boards.0.iter().any(|id| is_alive(*id)));
        if signal == Signal::INT {
            assert_eq!(leftovers(&dir), 0);
        }
    }
}

#[test]
fn the_timeline_fits_the_screen_and_keep_keeps_the_folders() {
    let dir = temp_dir();
    // A debug build on a busy machine may need longer for a restart than a lease of the default preset lasts.
    let args = ["--commit", "async", "--keep", "--nodes", "3", "--preset", "wan"];
    let outcome = finish_within(demo(&dir, &args), "", DEMO_TIMEOUT).success();
    assert_fits_screen(&outcome.out);
    for line in ["kv is the same process as before", "Moved kv to another board", "checks passed"] {
        assert!(outcome.prose().contains(line), "{line}: {}", outcome.out);
    }
    let folder = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    assert!(folder.join("pi-1/log").exists() && folder.join("acknowledged.log").exists());
}

/// Processes that must have ended. If the test fails, this value kills them.
struct Boards(Vec<u32>);

impl Drop for Boards {
    fn drop(&mut self) {
        for id in self.0.iter().filter(|id| is_alive(**id)) {
            let id = Pid::from_raw((*id).try_into().unwrap()).unwrap();
            let _ = kill_process(id, Signal::KILL);
        }
    }
}

fn socket_exists(dir: &TempDir, number: usize) -> bool {
    let mut folders = std::fs::read_dir(dir.path()).unwrap().flatten();
    folders.any(|folder| folder.path().join(format!("pi-{number}/api.sock")).exists())
}
