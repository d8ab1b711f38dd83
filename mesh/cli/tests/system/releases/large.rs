//! Support for the archives that are too large for the repository. `tests/releases/README.md` says where the
//! tests find them.

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, Lan, TempDir, has_programs, skip, temp_dir};

use crate::harness::program::HEDGEROW;

/// Kills the services, which outlive their boards, before their folders are removed.
pub(super) struct Services<'a>(pub(super) &'a Lan);

impl Drop for Services<'_> {
    fn drop(&mut self) {
        self.0.kill_all(0);
    }
}

/// Unpacks an archive, which needs root. None if the test is skipped.
pub(super) fn unpack(archive: &str) -> Option<TempDir> {
    let Some(folder) = std::env::var_os("HEDGEROW_ARCHIVES") else {
        skip(&format!("HEDGEROW_ARCHIVES names no folder with {archive}"));
        return None;
    };
    if !cfg!(target_arch = "x86_64") {
        skip("the container in the archive needs x86-64");
        return None;
    }
    has_programs(&["curl", "zstd"]).then_some(())?;
    let dir = temp_dir();
    let mut tar = Command::new("tar");
    tar.args(["--zstd", "--xattrs", "--xattrs-include=*", "--numeric-owner", "-xf"]);
    let unpacked =
        tar.arg(Path::new(&folder).join(archive)).arg("-C").arg(dir.path()).output().unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
    Some(dir)
}

/// Starts the board `b{number}` on the port `base_port + number`.
pub(super) fn start(dir: &TempDir, number: u16, base_port: u16, flags: &[&str]) -> Board {
    let name = format!("b{number}");
    let mut board = Board::at(HEDGEROW, dir.path().join(&name));
    let listen = format!("/ip4/127.0.0.1/udp/{}/quic-v1", base_port + number);
    let daemon = board.command(&["up", "--name", &name, "--no-mdns", "--listen", &listen]);
    // A state folder stays mounted until the mount namespace ends.
    let mut up = Command::new("unshare");
    up.arg("--mount").arg(daemon.get_program()).args(daemon.get_args()).args(flags);
    board.up_as(up);
    board
}

/// A file of a service's state. The state folder is mounted only for the daemon and its services.
pub(super) fn read(board: &Board, service: &str, file: &str) -> String {
    let daemon = board.daemon.as_ref().unwrap().id();
    let path =
        format!("/proc/{daemon}/root{}/services/{service}/state/{file}", board.home.display());
    fs::read_to_string(path).unwrap_or_default()
}
