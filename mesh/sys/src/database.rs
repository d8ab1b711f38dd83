//! The files of a database belong together. A command that replaces only one of them, or one that is open, corrupts it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// The files that SQLite keeps beside a database, sorted by name.
pub fn sidecars(database: &Path) -> [PathBuf; 3] {
    SUFFIXES.map(|suffix| {
        let mut name = database.as_os_str().to_owned();
        name.push(suffix);
        name.into()
    })
}

/// The database of a file that has the name of a sidecar.
pub fn of_sidecar(path: &Path) -> Option<&Path> {
    let bytes = path.as_os_str().as_bytes();
    let database = SUFFIXES.iter().find_map(|suffix| bytes.strip_suffix(suffix.as_bytes()))?;
    let has_name = database.last().is_some_and(|last| *last != b'/');
    has_name.then(|| Path::new(OsStr::from_bytes(database)))
}

/// Whether a file begins as an SQLite database that is not encrypted.
pub fn is_sqlite(mut file: File) -> bool {
    let mut header = [0; 16];
    file.read_exact(&mut header).is_ok() && header == *b"SQLite format 3\0"
}

/// Whether files with the names of its sidecars belong to this file. An encrypted database has no readable header, but
/// mostly an extension. A script `backup` has neither, so `backup-wal` is a file of its own.
pub fn may_have_sidecars(path: &Path, file: File) -> bool {
    path.extension().is_some() || is_sqlite(file)
}

/// Whether a file is an SQLite database, or looks like an encrypted one: it has an extension, and consists of whole pages.
pub fn may_be_sqlite(path: &Path, file: File) -> bool {
    const PAGE_BYTES_MIN: u64 = 512;

    let bytes = file.metadata().map_or(0, |status| status.len());
    let has_whole_pages = bytes > 0 && bytes.is_multiple_of(PAGE_BYTES_MIN);
    (path.extension().is_some() && has_whole_pages) || is_sqlite(file)
}

/// Whether any process has this file open for writing. `file` must be open only for reading.
///
/// Linux refuses a read lease in that case. The answer is false if this user or this file system gets no leases.
#[expect(unsafe_code, reason = "rustix has no leases")]
pub fn has_writer(file: File) -> bool {
    /// `libc` lacks this constant. It has this value on each supported processor.
    const F_SETSIG: libc::c_int = 10;

    // SAFETY: Neither command takes a pointer, and the descriptor is open.
    let control =
        |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) };

    // The lease lasts until the file is closed. A writer that comes meanwhile causes a signal, which must not end this process.
    control(F_SETSIG, libc::SIGURG) == 0
        && control(libc::F_SETLEASE, libc::F_RDLCK) != 0
        && io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
}

const SUFFIXES: [&str; 3] = ["-journal", "-shm", "-wal"];
