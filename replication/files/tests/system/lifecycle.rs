//! Tests of the startup and shutdown of a file server.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::thread;
use std::time::Duration;

use hedgerow_files::{is_mounted, open_abort, unmount_dead};

use crate::harness::{Fixture, Served, eventually, map, open};

#[test]
fn at_the_end_of_its_input_the_server_leaves_a_plain_folder() {
    let Some(mut fixture) = Fixture::new() else { return };
    // This is too long for the address of a socket.
    let long_path = fixture.folder.path().join("x".repeat(120));
    fs::create_dir(&long_path).unwrap();
    fixture.settings.socket = long_path.join("socket");
    let mut served = fixture.serve();
    let settings = served.fixture.settings.clone();
    assert!(is_mounted(&settings.state));
    assert_eq!(settings.socket.metadata().unwrap().mode() & 0o777, 0o600);
    assert_eq!(settings.log.metadata().unwrap().mode() & 0o777, 0o700);
    let mut still_open = open(served.path("file")).unwrap();
    still_open.write_all(b"x").unwrap();
    let (mut second, line) = served.fixture.spawn();
    assert!(line.contains("another file server") && !second.wait().unwrap().success(), "{line}");
    drop(served.child.stdin.take());
    assert!(served.child.wait().unwrap().success());
    assert!(!is_mounted(&settings.state) && !settings.socket.exists());
    assert_eq!(fs::read(served.path("file")).unwrap(), b"x");
}

#[test]
fn an_abort_frees_a_killed_process_that_waits_in_fsync() {
    let Some(mut served) = Served::new() else { return };
    let follower = served.follow();
    fs::write(served.path("file"), "x").unwrap();
    let mut service = Command::new("sync").arg(served.path("file")).spawn().unwrap();
    follower.until(|progress| progress.ticket == 1);
    service.kill().unwrap();
    open_abort(served.connection).unwrap().write_all(b"1").unwrap();
    eventually(|| service.try_wait().unwrap().is_some());
    eventually(|| served.child.try_wait().unwrap().is_some());
    assert!(!is_mounted(&served.fixture.settings.state));
}

#[test]
fn a_killed_server_ends_while_it_waits_for_itself_and_its_mount_can_be_removed() {
    let Some(mut served) = Served::new() else { return };
    let state = served.fixture.settings.state.clone();
    let file = open(served.path("file")).unwrap();
    file.set_len(4096).unwrap();
    let mut pages = map(&file);
    served.control.hold().unwrap();
    pages[0] = 1;
    // The server's flusher thread now waits for a page whose write is paused.
    served.control.flush().unwrap();
    served.child.kill().unwrap();
    eventually(|| served.child.try_wait().unwrap().is_some());
    assert!(is_mounted(&state));
    assert!(unmount_dead(&state).unwrap());
    assert!(!is_mounted(&state) && !unmount_dead(&state).unwrap());
    let (mut next, line) = served.fixture.spawn();
    assert!(line.starts_with("ready "), "{line}");
    assert!(next.wait().unwrap().success());
}

#[test]
fn the_server_mounts_behind_no_link_and_over_no_other_mount() {
    let Some(mut fixture) = Fixture::new() else { return };
    let (inner, link) = (fixture.settings.state.join("inner"), fixture.folder.path().join("link"));
    fs::create_dir(&inner).unwrap();
    rustix::mount::mount_bind(&inner, &inner).unwrap();
    let (mut child, line) = fixture.spawn();
    assert!(line.contains("is a mount point") && !child.wait().unwrap().success(), "{line}");
    assert!(!unmount_dead(&inner).unwrap());
    rustix::mount::unmount(&inner, rustix::mount::UnmountFlags::empty()).unwrap();
    std::os::unix::fs::symlink(&fixture.settings.state, &link).unwrap();
    fixture.settings.state = link;
    let (mut child, line) = fixture.spawn();
    assert!(line.contains("link") && !child.wait().unwrap().success(), "{line}");
}

#[test]
fn an_idle_server_does_not_wake_up() {
    let Some(served) = Served::new() else { return };
    let _follower = served.follow();
    open(served.path("file")).unwrap().write_all(b"x").unwrap();
    let switches = || -> Vec<String> {
        let threads = fs::read_dir(format!("/proc/{}/task", served.child.id())).unwrap();
        let status =
            threads.map(|it| fs::read_to_string(it.unwrap().path().join("status")).unwrap());
        status.map(|text| text.lines().filter(|line| line.contains("ctxt")).collect()).collect()
    };
    eventually(|| {
        let before = switches();
        thread::sleep(Duration::from_millis(700));
        before == switches()
    });
}

#[test]
fn a_server_that_ends_leaves_a_mount_over_its_own() {
    let Some(mut served) = Served::new() else { return };
    let state = served.fixture.settings.state.clone();
    rustix::mount::mount("disk", &state, "tmpfs", rustix::mount::MountFlags::empty(), None)
        .unwrap();
    fs::write(state.join("file"), "x").unwrap();
    drop(served.child.stdin.take());
    served.child.wait().unwrap();
    assert!(unmount_dead(&state).is_err());
    assert_eq!(fs::read(state.join("file")).unwrap(), b"x");
    rustix::mount::unmount(&state, rustix::mount::UnmountFlags::empty()).unwrap();
    assert!(unmount_dead(&state).unwrap());
}

#[test]
fn of_two_servers_that_start_together_one_mounts() {
    let Some(fixture) = Fixture::new() else { return };
    let both = thread::scope(|scope| {
        [(); 2].map(|()| scope.spawn(|| fixture.spawn())).map(|it| it.join().unwrap())
    });
    assert_eq!(both.iter().filter(|(_, line)| line.starts_with("ready ")).count(), 1);
    assert!(both.iter().any(|(_, line)| line.contains("another file server runs")));
    for (mut child, _) in both {
        child.wait().unwrap();
    }
}
