//! The few operations on files that a folder, S3 and SFTP all offer.
//!
//! Paths are relative to the repository, and have `/` between names.

mod folder;
mod remote;
mod s3;
mod sftp;

use std::sync::Arc;
use std::time::SystemTime;
use std::{fmt, io, thread};

use bytes::Bytes;

pub(crate) use self::folder::Folder;
pub(crate) use self::s3::{S3, VARIABLES as S3_VARIABLES};
pub(crate) use self::sftp::Sftp;

/// The maximum number of files in one folder.
pub(crate) const NAMES_MAX: usize = 1 << 18;
/// Each read from another computer costs a round trip, so this many are sent together.
pub(crate) const READS_AT_ONCE: usize = 16;

/// A place for files. All methods block. `NotFound` must never stand for a fault of the link: a prune relies on it.
pub(crate) trait Store: Send + Sync + fmt::Debug {
    /// The entries of a folder, in any order.
    fn list(&self, folder: &str) -> io::Result<Vec<Entry>>;
    /// Returns fewer bytes only at the end of the file.
    fn read(&self, file: &str, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Makes a complete file appear, durably. It may have the name `draft` until then.
    fn write(&self, draft: &str, file: &str, bytes: &Bytes) -> io::Result<()>;
    /// After an interruption, both names may exist.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Fails if `to` has files.
    fn rename_folder(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename(from, to)
    }
    fn remove(&self, file: &str) -> io::Result<()>;
    /// Creates a folder if it is missing, but not its parent: a missing parent can mean that the disk is not mounted.
    fn create_folder(&self, folder: &str) -> io::Result<()>;
    /// Removes a folder if it is empty.
    fn remove_folder(&self, folder: &str) -> io::Result<()>;
    /// Makes the removals and renames in a folder durable.
    fn sync(&self, folder: &str) -> io::Result<()>;
    /// Whether a removal has shown that the server keeps removed files as old versions.
    fn keeps_versions(&self) -> bool {
        false
    }
    /// None if it repeats no request.
    fn retries(&self) -> Option<&remote::Retries> {
        None
    }
}

pub(crate) type Shared = Arc<dyn Store>;

/// A file or folder in a listing.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) name: String,
    /// Unknown if another process renames it during the listing.
    pub(crate) bytes: Option<u64>,
    pub(crate) modified: Option<SystemTime>,
}

/// Runs `read` for each item, in a thread of its own.
pub(crate) fn in_parallel<T: Sync, R: Send>(items: &[T], read: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.iter().map(|item| scope.spawn(|| read(item))));
        threads.into_iter().map(|it| it.join().expect("a read does not panic")).collect()
    })
}

fn push(entries: &mut Vec<Entry>, entry: Entry) -> io::Result<()> {
    entries.push(entry);
    match entries.len() > NAMES_MAX {
        true => Err(io::Error::other("it has more than 262,144 files")),
        false => Ok(()),
    }
}
