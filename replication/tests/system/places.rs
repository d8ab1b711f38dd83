//! A restore keeps the data on its disk if the target is a symlink or a mount point.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::restore;
use hedgerow_replication::restore::{RestoreOptions, settle};
use hedgerow_testkit::skip;

use crate::common::{self, MemoryDir, state};

/// Whether this process has its own mount namespace. If not, this runs the test again in a new namespace.
fn has_own_mounts() -> bool {
    const INSIDE: &str = "HEDGEROW_TEST_MOUNTS";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let unshare = || {
        let mut unshare = Command::new("unshare");
        unshare.args(if root { &["--mount"][..] } else { &["--mount", "--map-root-user"] });
        unshare
    };
    if !unshare().arg("true").status().is_ok_and(|status| status.success()) {
        skip("this system lets nobody mount a disk, not even for itself");
        return false;
    }
    let again = unshare()
        .arg(std::env::current_exe().unwrap())
        .args([std::thread::current().name().unwrap(), "--exact", "--nocapture"])
        .env(INSIDE, "yes")
        .status();
    assert!(again.unwrap().success());
    false
}

/// Creates the folder, and mounts an empty tmpfs on it.
fn mount(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let mount = Command::new("mount").args(["-t", "tmpfs", "disk"]).arg(folder).status();
    assert!(mount.unwrap().success());
}

/// Restores a state with these files.
fn put(target: &Path, files: &[(&str, &[u8])]) {
    let mut chunks = MemChunks::default();
    let mut state = (*state(1, files, &mut chunks)).clone();
    state.root.mode = 0o750;
    let options = RestoreOptions { ignore_owners: true };
    restore(&state.seal().unwrap(), &chunks, target, options).unwrap();
}

fn files(folder: &Path) -> Vec<String> {
    let all = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    let mut all: Vec<String> = all.map(|name| name.into_string().unwrap()).collect();
    all.sort();
    all
}

fn disk(folder: &Path) -> u64 {
    fs::metadata(folder).unwrap().dev()
}

#[test]
fn what_is_behind_a_link_stays_on_its_disk() {
    if !has_own_mounts() {
        return;
    }
    let scratch = MemoryDir::new();
    let (usb, state) = (scratch.join("usb"), scratch.join("state"));
    mount(&usb);
    symlink("usb/data", &state).unwrap();
    fs::create_dir(usb.join("data")).unwrap();
    fs::write(usb.join("data/old"), "old").unwrap();
    put(&state, &[("new", b"new")]);
    assert!(state.is_symlink());
    assert_eq!(files(&usb.join("data")), ["new"]);
    assert_eq!(files(&usb), ["data"], "nothing else is left on the disk");

    // The link leads to the disk itself.
    fs::remove_file(&state).unwrap();
    symlink(&usb, &state).unwrap();
    put(&state, &[("newest", b"newest")]);
    assert_eq!(files(&usb), ["newest"]);
    assert!(state.is_symlink() && disk(&state) != disk(state.parent().unwrap()));
}

#[test]
fn what_is_at_a_mount_point_stays_on_its_disk() {
    if !has_own_mounts() {
        return;
    }
    let scratch = MemoryDir::new();
    let (data, state) = (scratch.join("data"), scratch.join("state"));
    let bind = || Command::new("mount").arg("--bind").args([&data, &state]).status().unwrap();
    mount(&state);
    for kind in ["a disk", "a folder of the same disk"] {
        let before = fs::metadata(&state).unwrap();
        fs::create_dir(state.join("lost+found")).unwrap();
        fs::write(state.join("old"), "old").unwrap();
        put(&state, &[("new", b"new")]);
        settle(&state).unwrap();
        assert_eq!(files(&state), ["lost+found", "new"], "{kind}");
        let after = fs::metadata(&state).unwrap();
        assert_eq!((after.dev(), after.ino()), (before.dev(), before.ino()), "{kind}");
        assert_eq!(after.mode() & 0o777, 0o750, "{kind}");
        fs::create_dir_all(&data).unwrap();
        fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
        assert!(bind().success());
    }
}

#[test]
fn a_disk_inside_the_folder_is_never_emptied() {
    if !has_own_mounts() {
        return;
    }
    let scratch = MemoryDir::new();
    let (state, photos) = (scratch.join("state"), scratch.join("state/my photos"));
    mount(&photos);
    fs::write(photos.join("one"), "photo").unwrap();
    let mut chunks = MemChunks::default();
    let new = common::state(1, &[("new", b"new")], &mut chunks);
    let error = restore(&new, &chunks, &state, RestoreOptions { ignore_owners: true });
    assert!(error.unwrap_err().to_string().contains("my photos"));
    assert_eq!(fs::read_to_string(photos.join("one")).unwrap(), "photo");
}

#[test]
fn a_link_with_the_name_of_a_step_moves_no_files_of_others() {
    if !has_own_mounts() {
        return;
    }
    let scratch = MemoryDir::new();
    let (outside, state) = (scratch.join("outside"), scratch.join("state"));
    mount(&state);
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("key"), "key").unwrap();
    for step in ["next", "whole", "rising", "old"] {
        symlink(&outside, state.join(format!(".hedgerow-{step}"))).unwrap();
        put(&state, &[("new", b"new")]);
        assert_eq!([files(&state), files(&outside)], [["new"], ["key"]], "{step}");
    }
}
