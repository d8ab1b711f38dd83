//! File operations through the mount that the random test in `random.rs` does not cover.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;

use rustix::fs::{AtFlags, CWD, FlockOperation, OFlags, SeekFrom, XattrFlags};
use rustix::io::Errno;

use crate::harness::{Fixture, Served, as_user, eventually, has_linux, open};

#[test]
fn a_write_is_logged_as_what_it_changes() {
    let Some(served) = Served::new() else { return };
    let end = || served.control.flush().unwrap().end.unwrap().offset;
    let (file, mut page) = (open(served.path("file")).unwrap(), [7; 8192]);
    file.write_all_at(&page, 0).unwrap();
    let before = end();
    (page[10], page[8000]) = (1, 2);
    file.write_all_at(&page, 0).unwrap();
    file.write_all_at(&[0; 100_000], 8192).unwrap();
    assert!(end() - before < 400, "{} bytes", end() - before);
    served.assert_replays();
}

#[test]
fn the_kernel_repeats_a_listing_until_its_folder_changes() {
    let Some(fixture) = Fixture::new() else { return };
    let names = (0..2000).map(|number| fixture.settings.state.join(number.to_string()));
    names.for_each(|path| fs::write(path, "old").unwrap());
    let served = fixture.serve();

    // A worker reads each request with one call.
    let requests = || {
        let counts = fs::read_to_string(format!("/proc/{}/io", served.child.id())).unwrap();
        let reads = counts.lines().find_map(|line| line.strip_prefix("syscr: "));
        reads.unwrap().parse::<u64>().unwrap()
    };
    let total_bytes = || {
        let entries = fs::read_dir(served.path("")).unwrap();
        entries.map(|entry| rustix::fs::stat(entry.unwrap().path()).unwrap().st_size).sum::<i64>()
    };
    assert_eq!(total_bytes(), 6000);
    let before = requests();
    assert_eq!(total_bytes(), 6000);
    assert!(requests() - before < 10, "{} requests", requests() - before);

    fs::write(served.path("new"), "a longer one").unwrap();
    assert_eq!(total_bytes(), 6012);
    fs::rename(served.path("new"), served.path("7")).unwrap();
    assert_eq!(total_bytes(), 6009);
    fs::remove_file(served.path("7")).unwrap();
    assert_eq!(total_bytes(), 5997);
    served.assert_replays();
}

#[test]
fn a_file_is_logged_under_a_name_that_nobody_has_looked_up() {
    let Some(fixture) = Fixture::new() else { return };
    let state = &fixture.settings.state;
    fs::create_dir_all(state.join("far/away")).unwrap();
    fs::write(state.join("file"), "old").unwrap();
    fs::hard_link(state.join("file"), state.join("far/away/same")).unwrap();
    let served = fixture.serve();
    let file = open(served.path("file")).unwrap();
    fs::remove_file(served.path("file")).unwrap();
    file.write_all_at(b"new", 0).unwrap();
    fs::rename(served.path("far"), served.path("near")).unwrap();
    file.write_all_at(b"er", 3).unwrap();
    served.assert_replays();
}

#[test]
fn a_link_in_the_place_of_a_known_entry_is_not_followed() {
    let Some(fixture) = Fixture::new() else { return };
    let outside = fixture.folder.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "outside").unwrap();
    fs::create_dir(fixture.settings.state.join("folder")).unwrap();
    fs::write(fixture.settings.state.join("file"), "inside").unwrap();
    let served = fixture.serve();
    let backing = served.backing();
    for (name, target) in [("folder", outside.clone()), ("file", outside.join("file"))] {
        // A `statx` would make the server open the folder, and keep it.
        rustix::fs::stat(served.path(name)).unwrap();
        backing.rename(name, &backing, format!("old {name}")).unwrap();
        symlink(target, backing.proc_path().join(name)).unwrap();
    }
    let mode = outside.join("file").metadata().unwrap().mode();
    // The kernel's cache still has these symlinks as a folder and a file.
    assert!(fs::write(served.path("folder/new"), "x").is_err());
    let _ = rustix::fs::chmod(served.path("file"), 0o4777.into());
    let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW;
    assert!(rustix::fs::open(served.path("file"), flags, 0.into()).is_err());
    assert_eq!(outside.join("file").metadata().unwrap().mode(), mode);
    assert_eq!(fs::read(outside.join("file")).unwrap(), b"outside");
    assert!(!outside.join("new").exists());
}

#[test]
fn programs_sockets_locks_and_holes_work() {
    let Some(served) = Served::new() else { return };
    assert!(Command::new("cp").arg("/bin/sh").arg(served.path("sh")).status().unwrap().success());
    let status = Command::new(served.path("sh")).args(["-c", "exit 7"]).status().unwrap();
    assert_eq!(status.code(), Some(7));
    let listener = UnixListener::bind(served.path("socket")).unwrap();
    UnixStream::connect(served.path("socket")).unwrap().write_all(b"x").unwrap();
    assert_eq!(listener.accept().unwrap().0.read(&mut [0; 9]).unwrap(), 1);
    let [one, other] = [(); 2].map(|()| open(served.path("file")).unwrap());
    rustix::fs::flock(&one, FlockOperation::NonBlockingLockExclusive).unwrap();
    assert!(rustix::fs::flock(&other, FlockOperation::NonBlockingLockExclusive).is_err());
    one.write_all_at(b"x", 1 << 20).unwrap();
    let plain = served.backing().file("file").unwrap();
    let data = |file: &fs::File| rustix::fs::seek(file, SeekFrom::Data(0));
    // A file that is open for reading and writing may have a mapping with dirty pages, so the server reports no hole.
    assert_eq!(data(&one), Ok(0));
    assert_eq!(rustix::fs::seek(&one, SeekFrom::Hole(0)), Ok((1 << 20) + 1));
    drop((one, other));
    let one = fs::File::open(served.path("file")).unwrap();
    eventually(|| data(&one) == data(&plain));
    let blocks = |file| rustix::fs::fstatvfs(file).unwrap().f_blocks;
    assert_eq!(blocks(&one), blocks(&plain));
    served.assert_replays();
}

#[test]
fn an_unnamed_file_is_logged_when_it_gets_a_name() {
    let Some(served) = has_linux((6, 1)).then(Served::new).flatten() else { return };
    fs::create_dir(served.path("folder")).unwrap();
    rustix::fs::chmod(served.path("folder"), 0o777.into()).unwrap();
    let (folder, flags) = (served.path("folder"), OFlags::TMPFILE | OFlags::RDWR);
    let create = || fs::File::from(rustix::fs::open(&folder, flags, 0o600.into()).unwrap());
    let link = |file, name| {
        rustix::fs::linkat(file, "", CWD, folder.join(name), AtFlags::EMPTY_PATH).unwrap();
    };
    let (file, large) = (as_user(1000, create), create());
    file.write_all_at(&vec![7; 300_000], 100_000).unwrap();
    file.set_len(600_000).unwrap();
    rustix::fs::fsetxattr(&file, "user.tag", b"x", XattrFlags::empty()).unwrap();
    rustix::fs::fchmod(&file, 0o4750.into()).unwrap();
    assert_eq!(file.metadata().map(|it| (it.uid(), it.nlink())).unwrap(), (1000, 0));
    assert!(served.control.flush().unwrap().end.unwrap().offset < 1000);
    link(&file, "first");
    link(&file, "second");
    file.write_all_at(b"later", 5).unwrap();
    served.assert_replays();
    large.set_len(1 << 30).unwrap();
    link(&large, "large");
    assert_eq!(served.control.flush().unwrap().end, None);
}

#[test]
fn the_birth_time_is_that_of_the_disk() {
    let Some(served) = has_linux((6, 6)).then(Served::new).flatten() else { return };
    let birth = |file: fs::File| file.metadata().unwrap().created().ok();
    let shown = birth(open(served.path("file")).unwrap());
    assert_eq!(shown, birth(served.backing().file("file").unwrap()));
}

#[test]
fn many_entries_need_few_descriptors() {
    let Some(served) = Served::new() else { return };
    for number in 0..1000 {
        fs::create_dir(served.path(&number.to_string())).unwrap();
        fs::write(served.path(&format!("{number}/file")), "x").unwrap();
    }
    let descriptors = || fs::read_dir(format!("/proc/{}/fd", served.child.id())).unwrap().count();
    eventually(|| descriptors() < 300);
    assert_eq!(fs::read_dir(served.path("")).unwrap().count(), 1000);
    for entry in fs::read_dir(served.path("")).unwrap() {
        fs::remove_dir_all(entry.unwrap().path()).unwrap();
    }
    eventually(|| descriptors() < 30);
    served.assert_replays();
}

#[test]
fn a_file_in_lost_and_found_is_logged_under_its_other_name() {
    let Some(fixture) = Fixture::new() else { return };
    let state = &fixture.settings.state;
    fs::create_dir(state.join("lost+found")).unwrap();
    fs::write(state.join("known"), "old").unwrap();
    fs::hard_link(state.join("known"), state.join("lost+found/known")).unwrap();
    let served = fixture.serve();
    let file = open(served.path("lost+found/known")).unwrap();
    assert!(served.path("known").exists());
    file.write_all_at(b"new", 0).unwrap();
    served.assert_replays();
    let backing = served.backing();
    backing.create("unknown", 0o600).unwrap();
    backing.hard_link("unknown", &backing, "lost+found/unknown").unwrap();
    fs::write(served.path("lost+found/unknown"), "new").unwrap();
    assert_eq!(served.control.flush().unwrap().end, None);
}

#[test]
fn what_no_state_can_hold_is_refused() {
    let Some(served) = Served::new() else { return };
    let file = open(served.path("file")).unwrap();
    let set =
        |number| rustix::fs::fsetxattr(&file, format!("user.{number}"), b"x", XattrFlags::empty());
    (0..32).try_for_each(set).unwrap();
    assert_eq!((set(32), set(0)), (Err(Errno::NOSPC), Ok(())));
    let (mut folder, name) = (fs::File::open(served.path("")).unwrap(), "x".repeat(255));
    for _ in 0..16 {
        rustix::fs::mkdirat(&folder, &name, 0o700.into()).unwrap();
        folder = rustix::fs::openat(&folder, &name, OFlags::RDONLY, 0.into()).unwrap().into();
    }
    assert_eq!(rustix::fs::mkdirat(&folder, "y", 0o700.into()), Err(Errno::NAMETOOLONG));
    let moved = rustix::fs::renameat(CWD, served.path("file"), &folder, "y");
    assert_eq!(moved, Err(Errno::NAMETOOLONG));
    assert!(served.control.flush().unwrap().end.is_some());
}

#[test]
fn the_service_cannot_use_up_the_descriptors_of_the_server() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let Some(served) = Served::new() else { return };
    let limit = Rlimit { current: Some(400), maximum: Some(400) };
    prlimit(Some(Pid::from_child(&served.child)), Resource::Nofile, limit).unwrap();
    let files: Vec<_> = (0..100).map_while(|it| open(served.path(&it.to_string())).ok()).collect();
    assert_eq!(files.len(), 16);
    let refused = fs::read_dir(served.path("")).unwrap_err();
    assert_eq!(Errno::from_io_error(&refused), Some(Errno::NFILE));
    drop(files);
    eventually(|| open(served.path("file")).is_ok());
    served.assert_replays();
}

#[test]
fn only_the_owner_clears_the_setuid_bit_with_chown() {
    let Some(served) = Served::new() else { return };
    let path = served.path("program");
    drop(open(&path).unwrap());
    let chown = || std::os::unix::fs::chown(&path, None, None);
    // The kernel tells the server of the close a moment later.
    eventually(|| {
        rustix::fs::chmod(&path, 0o4755.into()).unwrap();
        as_user(1000, chown).is_err()
    });
    assert_eq!(path.metadata().unwrap().mode() & 0o7777, 0o4755);
    chown().unwrap();
    assert_eq!(path.metadata().unwrap().mode() & 0o7777, 0o755);
}

#[test]
fn a_user_cannot_fill_the_reserve_of_root() {
    let fixture = Fixture::new().filter(|_| hedgerow_testkit::has_programs(&["mkfs.ext4"]));
    let Some(mut fixture) = fixture else { return };
    let script = "mkfs.ext4 -q -m 25 image 16M; mkdir disk; mount -o loop image disk; mkdir -m 777 disk/state";
    let made = Command::new("sh").args(["-ec", script]).current_dir(&fixture.folder).status();
    assert!(made.unwrap().success());
    let disk = fixture.settings.state.with_file_name("disk");
    (fixture.settings.state, fixture.settings.waits) = (disk.join("state"), false);
    let served = fixture.serve();
    let (film, block) = (served.path("film"), vec![7; 1 << 20]);
    as_user(1000, || {
        let mut file = open(&film).unwrap();
        let full = (0..20).find_map(|_| file.write_all(&block).err()).unwrap();
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
        file.write_all_at(&block, 0).unwrap();
        file.set_len(100 << 20).unwrap();
        assert!(file.write_all_at(&block, 50 << 20).is_err());
        let mode = rustix::fs::FallocateFlags::empty();
        assert_eq!(rustix::fs::fallocate(&file, mode, 60 << 20, 1 << 20), Err(Errno::NOSPC));
    });
    fs::write(served.path("of root"), &block).unwrap();
    rustix::mount::unmount(&disk, rustix::mount::UnmountFlags::DETACH).unwrap();
}
