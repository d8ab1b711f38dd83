//! What some tests need from this computer: cached tools, and a library that fakes the time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_testkit::skip;

/// A file or folder that a script in `.ci` has put into the CI cache. None if the path does not exist.
pub(crate) fn cached(path: &str) -> Option<PathBuf> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home)?;
    Some(cache.join("hedgerow").join(path)).filter(|it| it.exists())
}

/// The library that fakes the time for a process. Skips the test if the library is not installed.
pub(crate) fn libfaketime() -> Option<PathBuf> {
    let multiarch = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|e| e.path());
    let folders = multiarch.chain(["/usr/lib", "/usr/local/lib"].map(PathBuf::from));
    let found = folders
        .map(|folder| folder.join("faketime/libfaketimeMT.so.1"))
        .find(|library| library.exists());
    if found.is_none() {
        skip("libfaketime is not installed (Debian: apt-get install libfaketime)");
    }
    found
}

/// Sets a command's clock to the first days of 1970, as on a board without a clock battery. The monotonic clock is not
/// changed.
pub(crate) fn in_1970(command: &mut Command, library: &Path) {
    command.env("LD_PRELOAD", library).env("FAKETIME", "@1970-01-02 00:00:00");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("TZ", "UTC");
}
