//! However a test ends, its `WeakMesh` leaves no process, loop device, control group or file.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, io, thread};

use hedgerow_testkit::{Health, Running, WeakMesh, until};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::{one_board, small, succeeds};

/// Set for the copy of a test that runs in a child process.
const CHILD: &str = "TESTKIT_CHILD";

#[test]
fn a_killed_test_leaves_nothing() {
    leaves_nothing(|test| kill_process_group(Pid::from_child(&test.0), Signal::KILL).unwrap());
}

#[test]
fn a_test_that_panics_leaves_nothing() {
    leaves_nothing(|test| drop(test.0.stdin.take()));
}

fn leaves_nothing(end: fn(&mut Running)) {
    let Some(mesh) = one_board(small()) else { return };
    if env::var_os(CHILD).is_some() {
        stall_and_panic(&mesh);
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]).env(CHILD, "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut test = Running(command.process_group(0).spawn().unwrap());
    let mut lines = BufReader::new(test.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    let line = lines.find(|line| line.starts_with("loop")).unwrap();
    let (device, folder) = line.split_once(' ').unwrap();
    let cgroup = format!("weak-{}", Path::new(folder).file_name().unwrap().display());
    // Another test may take the device next. The sequence number changes when the device is freed.
    let sequence = || fs::read_to_string(format!("/sys/block/{device}/diskseq")).ok();
    let attached = sequence();
    // A control group can be removed only when its processes have ended.
    let has_cgroup = || {
        ["", "unified", "memory"]
            .iter()
            .any(|it| Path::new("/sys/fs/cgroup").join(it).join(&cgroup).exists())
    };
    assert!(has_cgroup() && attached.is_some());

    end(&mut test);
    until("the test has ended", || test.0.try_wait().unwrap().is_some());
    until("the control group is gone", || !has_cgroup());
    until("the loop device is free", || sequence() != attached);
    until("the folder is gone", || !Path::new(folder).exists());
}

/// Lets a thread of this process and a process of the board wait for a stalled card. Panics when standard input ends.
fn stall_and_panic(mesh: &WeakMesh) -> ! {
    let card = mesh.card(0);
    let file = File::create(card.path().join("file")).unwrap();
    card.set_health(Health::Stalled);
    thread::spawn(move || file.sync_all());
    until("a request waits", || card.metrics().is_blocking);
    succeeds(mesh, "setsid sh -c 'sync file; sleep 600' >/dev/null 2>&1 &");
    println!("\n{} {}", card.device(), card.image().parent().unwrap().display());
    io::stdin().lines().next();
    panic!("this test fails on purpose");
}
