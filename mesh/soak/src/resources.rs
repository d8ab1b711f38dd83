//! Measures from outside what a board uses.

use std::fs;
use std::path::{Path, PathBuf};

/// The title and the unit of each value of a [`Usage`].
pub(crate) const RESOURCES: [(&str, &str); 5] = [
    ("Memory of Hedgerow, without mapped files", " MB"),
    ("Open files of Hedgerow", ""),
    ("Threads of Hedgerow", ""),
    ("Mounts", ""),
    ("Used disk space", " GB"),
];

/// A part of the path of the program, also after an update.
pub(crate) const PROGRAM: &str = "hedgerow";

pub(crate) type Usage = [f64; RESOURCES.len()];

/// `daemon` is any process in the board's own namespaces.
pub(crate) fn measure(daemon: u32, card: &Path) -> Option<Usage> {
    let daemon = PathBuf::from(format!("/proc/{daemon}"));
    let board = fs::read_link(daemon.join("ns/time")).ok()?;
    let (mut kibibytes, mut files, mut threads) = (0.0, 0, 0.0);
    for process in fs::read_dir("/proc").ok()?.flatten().map(|it| it.path()) {
        let link = |name| fs::read_link(process.join(name)).unwrap_or_default();
        if link("ns/time") == board && link("exe").to_string_lossy().contains(PROGRAM) {
            let status = fs::read_to_string(process.join("status")).unwrap_or_default();
            kibibytes += field(&status, "RssAnon:").unwrap_or(0.0);
            threads += field(&status, "Threads:").unwrap_or(0.0);
            files += fs::read_dir(process.join("fd")).map_or(0, Iterator::count);
        }
    }
    let mounts = fs::read_to_string(daemon.join("mountinfo")).ok()?.lines().count();
    let disk = rustix::fs::statvfs(card).ok()?;
    let used_bytes = (disk.f_blocks - disk.f_bfree) * disk.f_frsize;
    Some([kibibytes * 1024.0 / 1e6, files as f64, threads, mounts as f64, used_bytes as f64 / 1e9])
}

fn field(status: &str, name: &str) -> Option<f64> {
    status.split_once(name)?.1.split_whitespace().next()?.parse().ok()
}
