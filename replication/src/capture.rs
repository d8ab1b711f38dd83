//! From a folder to a manifest: finds out what has changed.
//!
//! [`capture`] scans a folder once and writes new chunks into a [`ChunkSink`] (mostly a [`Draft`] of the store). Freeze the
//! service before you call it. A [`TrackedFolder`] is for services that must not be paused for long. It reads while the service
//! runs, and then, while the service is paused, only what may have changed since.
//!
//! Both skip a file whose inode, size, mtime and ctime are the same as at the last capture. That is only a
//! *hint*, and follows git's racy rule: a file that was touched just before it was read is read again, because
//! a second write within the clock's granularity would leave the same times. Writes through memory often leave
//! the times as they are. A [`TrackedFolder`] knows which files are mapped; [`capture`] notices these writes
//! only if it reads everything (`full`). `full` also reports files whose hint was wrong.
//!
//! [`capture_changes`] is for snapshots of [`btrfs`](crate::btrfs), which need no hints. Neither does
//! [`TrackedFolder::scan_logged`], for a folder with a [write log](crate::log).
//!
//! If the service keeps running, a file that changes while it is read is noticed by its size and times. It is read
//! again a few times, and then listed as unsettled: its content may be a mixture.
//!
//! No link in the folder is followed, and only plain files are opened, also if the service swaps them meanwhile.
//!
//! Hard links to a file are preserved. Hard links to a symlink or whiteout become separate entries.
//!
//! The caller passes the current time, except to a logged scan. Memory images are not captured here: a runtime adds
//! them to the manifest as files keyed by address. Mount points below the folder are captured like other folders.
//!
//! [`Draft`]: crate::store::Draft

#![warn(clippy::disallowed_methods)]

mod legacy;
mod open;
mod read;
mod tracked;
mod walk;
mod watch;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use thiserror::Error;

pub use self::legacy::capture_changes;
pub use self::open::{OpenFiles, shared_mappings};
use self::tracked::CachedEntry;
pub use self::tracked::{Scan, TrackedFolder};
pub use self::walk::is_copied_xattr;
#[doc(hidden)]
pub use self::walk::{LOST_AND_FOUND, xattrs};
use crate::chunk::ChunkSink;
use crate::cursor::{Cursor, EntryRef};
use crate::hash::ManifestHash;
use crate::manifest::{CkptId, FileBody, Layer, ManifestError, Meta, SealedManifest};
use crate::path::{PathError, RelPath};
use crate::store::StoreError;

/// A file that changed less than this many nanoseconds before it was read is read again. One tick of the kernel's clock
/// is 10 ms at most.
pub const RACY_NS: i64 = 50_000_000;
/// The same for a file with times in whole seconds. Some file systems have no finer resolution.
pub const RACY_COARSE_NS: i64 = 2_000_000_000;
/// The same for a file that a process has open for writing.
pub const RACY_OPEN_NS: i64 = 10_000_000_000;

/// What to capture, and how.
#[derive(Clone, Copy, Debug)]
pub struct CaptureOptions<'a> {
    /// Number of the new checkpoint.
    pub ckpt: CkptId,
    /// Layer of the new state.
    pub layer: Layer,
    /// Page size of this machine, in bytes.
    pub page_bytes: u32,
    /// The wall clock when the capture begins, in nanoseconds since 1970. File times come from the same
    /// clock.
    pub now_ns: i64,
    /// The previous capture, if there is one.
    pub previous: Option<&'a Captured>,
    /// Reads every byte, whatever the hints say.
    pub full: bool,
}

/// A captured state.
#[derive(Clone, Debug)]
pub struct Captured {
    /// The state; its new chunks are in the sink.
    pub manifest: SealedManifest,
    /// Hints for the next capture. Only the process that made them can use them.
    hints: Hints,
    /// The skipped and the possibly inconsistent files.
    pub report: CaptureReport,
}

/// What a capture skipped, and which files may be inconsistent. All paths ascending.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CaptureReport {
    /// Sockets, fifos and devices: not part of a state.
    pub special: Vec<RelPath>,
    /// Files that changed each time they were read, or vanished. Do not acknowledge this as a consistent
    /// state: freeze the service.
    pub unsettled: Vec<RelPath>,
    /// With `full`: files whose hint said "unchanged" although their bytes have changed.
    pub missed: Vec<RelPath>,
    /// Bytes read from files. The hints saved the rest.
    pub read_bytes: u64,
}

/// The cached entries of the last capture.
#[derive(Clone, Debug, Default)]
struct Hints {
    of: Option<ManifestHash>,
    entries: BTreeMap<RelPath, CachedEntry>,
}

/// Why a folder could not be captured. Nothing was made durable.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CaptureError {
    /// A file system operation failed.
    #[error("could not {doing} {path}: {source}", path = path.display())]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// Which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A path longer than a state may have.
    #[error(transparent)]
    Path(#[from] PathError),
    /// More entries, attributes or bytes than a manifest may have.
    #[error("the folder does not fit a manifest: {0}; split it into layers")]
    Manifest(#[from] ManifestError),
    /// The sink returned an error.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Captures the folder `root`, and stores the chunks that `sink` lacks.
///
/// The result depends only on the folder's content and metadata, never on the layout of the file system:
/// chunks of zeros are holes, whether they are allocated or not.
pub fn capture(
    root: &Path,
    options: &CaptureOptions<'_>,
    sink: &mut dyn ChunkSink,
) -> Result<Captured, CaptureError> {
    capture_in(open(root)?, options, sink)
}

/// As [`capture`], for a folder that is open.
pub(crate) fn capture_in(
    root: Cursor,
    options: &CaptureOptions<'_>,
    sink: &mut dyn ChunkSink,
) -> Result<Captured, CaptureError> {
    let mut folder = TrackedFolder::of(&root, options.page_bytes, false)?;
    let hints = options.previous.filter(|previous| {
        previous.hints.of == Some(previous.manifest.hash())
            && previous.manifest.page_bytes == options.page_bytes
    });
    folder.entries = hints.map(|previous| previous.hints.entries.clone()).unwrap_or_default();
    let (now_ns, full, open) = (options.now_ns, options.full, OpenFiles::none());
    folder.scan_in(root, Scan { now_ns, open: &open, still: true, full }, sink)?;
    let ancestor = options.previous.map(|previous| previous.manifest.hash());
    let manifest = folder.seal(options.ckpt, options.layer, ancestor)?;
    let (report, entries) = (folder.report, folder.entries);
    Ok(Captured { hints: Hints { of: Some(manifest.hash()), entries }, manifest, report })
}

/// Reads one regular file. `None` if it changed meanwhile.
pub(crate) fn capture_file(
    path: &Path,
    chunk_bytes: u32,
    sink: &mut dyn ChunkSink,
) -> Result<Option<FileBody>, CaptureError> {
    let root = open(path.parent().unwrap_or(path))?;
    let name = path.file_name().unwrap_or_default();
    let entry_ref = EntryRef { name, shown: path.to_owned(), ..root.top() };
    let read = read::read(&entry_ref, chunk_bytes, false, sink)?;
    Ok(read.filter(|read| read.settled).map(|read| read.body))
}

/// The metadata of a folder, as a capture sees it.
pub(crate) fn meta_of(folder: &EntryRef<'_>) -> Result<Meta, CaptureError> {
    walk::meta_of(folder, &walk::stat(folder)?)
}

/// The caller chooses `root`, so links in that path are followed.
fn open(root: &Path) -> Result<Cursor, CaptureError> {
    Ok(Cursor::new(Folder::open(root).map_err(io_err("look at", root))?, root))
}

fn io_err(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CaptureError {
    move |source| CaptureError::Io { doing, path: path.to_owned(), source }
}

// An alias for compatibility with earlier releases.
#[doc(hidden)]
pub use self::Scan as Look;
