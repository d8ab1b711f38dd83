//! The file of the journal, and the reserve that keeps it writable on a full disk.
//!
//! The reserve is an empty file with allocated blocks. It becomes the next journal, and has space for all records until
//! the next compaction. The blocks of the replaced journal make the next reserve.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use hedgerow_core::interface::journal::{self, COMPACT_BYTES_MIN, Durable, Record};
use hedgerow_sys::files::sync_folder;
use hedgerow_sys::os::preallocate;

const RESERVE: &str = ".hedgerow-journal";

/// After any error, only [`JournalFile::replace`] may follow.
#[derive(Debug)]
pub(super) struct JournalFile {
    pub(super) path: PathBuf,
    file: File,
    /// Bytes in the file, all fsynced.
    len: u64,
    snapshot_len: u64,
}

impl JournalFile {
    /// Replaces whatever is at `path` by a snapshot of `durable`.
    pub(super) fn create(path: PathBuf, durable: &Durable) -> io::Result<Self> {
        let (file, len) = write_snapshot(&path, durable)?;
        let created = Self { path, file, len, snapshot_len: len };
        created.renew_reserve();
        Ok(created)
    }

    /// Continues in a new file, which begins with a snapshot of `durable`.
    pub(super) fn replace(&mut self, durable: &Durable) -> io::Result<()> {
        // This closes the old file, which frees its blocks.
        (self.file, self.len) = write_snapshot(&self.path, durable)?;
        self.snapshot_len = self.len;
        self.renew_reserve();
        Ok(())
    }

    /// Appends records and fsyncs once.
    pub(super) fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for record in records {
            bytes.extend(journal::frame(record, self.len).map_err(io::Error::other)?);
        }
        self.file.write_all(&bytes)?;
        self.file.sync_data()?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn wants_compaction(&self) -> bool {
        journal::wants_compaction(self.len, self.snapshot_len)
    }

    fn renew_reserve(&self) {
        // The journal works without a reserve, as long as the disk has space.
        let _ = open_reserve(&self.path.with_file_name(RESERVE), self.snapshot_len);
    }
}

/// After a crash, either the old file or the new one is at `path`.
fn write_snapshot(path: &Path, durable: &Durable) -> io::Result<(File, u64)> {
    let snapshot = journal::snapshot(durable).map_err(io::Error::other)?;
    let (reserve, len) = (path.with_file_name(RESERVE), snapshot.len() as u64);
    let mut file = open_reserve(&reserve, len)?;
    file.write_all(&snapshot)?;
    file.sync_all()?;
    fs::rename(&reserve, path)?;
    sync_folder(path)?;
    Ok((file, len))
}

fn open_reserve(path: &Path, snapshot_len: u64) -> io::Result<File> {
    // A failed attempt or a crash has left content.
    if fs::symlink_metadata(path).is_ok_and(|found| found.len() > 0) {
        fs::remove_file(path)?;
    }
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    // The disk may be full, or unable to allocate in advance.
    let _ = preallocate(&file, COMPACT_BYTES_MIN + 5 * snapshot_len);
    Ok(file)
}
