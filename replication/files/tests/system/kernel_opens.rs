//! A service that opens many files, so that the kernel opens them without a request.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Fixture, Served, as_user, eventually, map, open};

#[test]
fn a_cached_file_is_read_while_the_server_is_stopped() {
    let Some(served) = without_opens(200) else { return };
    let path = served.path("index.php");
    fs::write(&path, "cached").unwrap();
    // The first reads fill the caches of the content and of the attributes.
    (0..3).for_each(|_| drop(fs::read(&path).unwrap()));

    let server = Pid::from_child(&served.child);
    kill_process(server, Signal::STOP).unwrap();
    let (send, receive) = std::sync::mpsc::channel();
    std::thread::spawn(move || send.send(fs::read(path).unwrap()));
    let read = receive.recv_timeout(Duration::from_secs(10));
    kill_process(server, Signal::CONT).unwrap();
    assert_eq!(read.unwrap(), b"cached");
}

#[test]
fn descriptors_are_closed_but_a_removed_file_stays_usable() {
    let Some(served) = without_opens(200) else { return };
    let removed = open(served.path("removed")).unwrap();
    fs::remove_file(served.path("removed")).unwrap();
    drop(open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&removed))).unwrap());

    let names = || (0..1000).map(|number| served.path(&number.to_string()));
    let descriptors = || fs::read_dir(format!("/proc/{}/fd", served.child.id())).unwrap().count();
    names().for_each(|path| fs::write(path, "x").unwrap());
    // Only the next open closes the older descriptors.
    eventually(|| {
        fs::write(served.path("next"), "x").unwrap();
        fs::remove_file(served.path("next")).unwrap();
        descriptors() < 200
    });

    removed.write_all_at(b"still open", 0).unwrap();
    removed.sync_all().unwrap();
    drop(removed);
    names().for_each(|path| fs::remove_file(path).unwrap());
    eventually(|| descriptors() < 30);
    served.assert_replays();
}

/// No request tells the server of these stores, nor that the file is open.
#[test]
fn the_pages_of_a_mapping_are_written_back_periodically() {
    let Some(served) = without_opens(200) else { return };
    fs::write(served.path("file"), [0; 8192]).unwrap();
    std::thread::sleep(Duration::from_millis(500));

    let mut pages = map(&open(served.path("file")).unwrap());
    for value in 1..=2 {
        pages[5000] = value;
        eventually(|| served.backing().read("file", 8192).unwrap()[5000] == value);
    }
    served.assert_replays();
}

#[test]
fn a_flush_waits_for_the_pages_of_a_mapping() {
    const BYTES: usize = 16 << 20;
    let Some(served) = without_opens(600_000) else { return };

    for name in ["a", "b", "c"] {
        open(served.path(name)).unwrap().set_len(BYTES as u64).unwrap();
        let mut pages = map(&open(served.path(name)).unwrap());
        pages.fill(1);

        let began = Instant::now();
        served.control.flush().unwrap();
        // After one second, a flush stops waiting for the pages.
        let in_time = began.elapsed() < Duration::from_secs(1);
        served.control.hold().unwrap();
        let found = served.backing().read(name, BYTES as u64).unwrap();
        // Release before the assertion. During the hold, a panic would block in `munmap`.
        served.control.release().unwrap();
        assert!(!in_time || found == pages[..]);
    }
}

#[test]
fn only_a_user_who_may_write_clears_the_setuid_bit() {
    let Some(fixture) = Fixture::new() else { return };
    let [shared, private] = ["shared", "private"].map(|name| fixture.settings.state.join(name));
    for (path, mode) in [(&shared, 0o4777), (&private, 0o4755)] {
        fs::write(path, "program").unwrap();
        rustix::fs::chmod(path, mode.into()).unwrap();
    }
    let Some(_served) = Some(fixture.serve()).filter(Served::leave_opens_to_kernel) else { return };

    as_user(1000, || std::os::unix::fs::chown(&private, None, None)).unwrap_err();
    as_user(1000, || fs::File::options().append(true).open(&shared)?.write_all(b"!")).unwrap();
    let modes = [shared, private].map(|path| path.metadata().unwrap().mode() & 0o7777);
    assert_eq!(modes, [0o777, 0o4755]);
}

fn without_opens(every_ms: u32) -> Option<Served> {
    let mut fixture = Fixture::new()?;
    (fixture.settings.every_ms, fixture.settings.waits) = (every_ms, false);
    Some(fixture.serve()).filter(Served::leave_opens_to_kernel)
}
