//! The segments of a transfer to an older board, ready to be sent: in memory if they are small, else in an unlinked
//! file.
//!
//! Packing runs in one step on the store's thread, but sending takes as long as the network needs. In between, the
//! transfer is stored here. So later changes of the store cannot break it, and the store does not wait for the network.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use hedgerow_replication::Ancestor;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::transfer::{TransferError, TransferHeader, encode};
use hedgerow_sys::tasks::spawn_blocking;

use crate::layout::STATES;
use crate::messages::Want;
use crate::serve::{PackError, states_of};
use crate::worker::StoreWorker;

/// Bytes that are kept in memory rather than in a file.
const MEMORY_BYTES_MAX: usize = 4 << 20;
/// zstd's level. It must be the same for every attempt, or an interrupted transfer could not be resumed.
const LEVEL: i32 = 3;
/// The file's name, until it is unlinked.
const FILE: &str = "packed.tmp";

/// A packed transfer.
#[derive(Debug)]
pub(crate) struct Packed {
    /// The header, which is sent first.
    pub(crate) header: TransferHeader,
    /// Where each segment ends.
    ends: Vec<u64>,
    buffer: Buffer,
}

#[derive(Debug)]
enum Buffer {
    Memory(Vec<u8>),
    File(Arc<File>),
}

impl Packed {
    /// Packs the wanted state as a delta from the newest state that both sides have. Blocks.
    pub(crate) fn of(worker: &mut StoreWorker, want: &Want) -> Result<Self, PackError> {
        let folder = worker.site.folder().to_owned();
        let store = worker.storage.manifests.store()?;
        let (manifest, old) = states_of(store, want)?;
        let chunks = store.chunks(STATES);
        let pack = |ancestor: Option<Ancestor<'_>>| {
            let mut spool = Spool::new(&folder);
            let put = &mut |segment: Vec<u8>| spool.put(&segment);
            let header = encode(&manifest, &chunks, ancestor, LEVEL, put)?;
            Ok::<_, TransferError>(Self { header, ends: spool.ends, buffer: spool.buffer })
        };
        let ancestor = old.as_ref().map(|manifest| Ancestor { manifest, chunks: &chunks });
        match pack(ancestor) {
            // The ancestor is damaged here. The wanted state may still be good.
            Err(TransferError::Store(error)) if ancestor.is_some() && error.is_loss() => {
                tracing::warn!(%error, "a delta cannot be made: sending the whole snapshot");
                Ok(pack(None)?)
            }
            other => Ok(other?),
        }
    }

    /// The number of segments.
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// The length of a segment in bytes; 0 if there is no such segment.
    pub(crate) fn len(&self, index: usize) -> u64 {
        let (start, end) = self.span(index);
        end - start
    }

    /// One segment.
    pub(crate) async fn segment(&self, index: usize) -> io::Result<Vec<u8>> {
        let (start, end) = self.span(index);
        match &self.buffer {
            Buffer::Memory(bytes) => {
                Ok(bytes.get(start as usize..end as usize).unwrap_or_default().to_vec())
            }
            Buffer::File(file) => {
                let file = file.clone();
                let read = move || {
                    let mut bytes = vec![0; (end - start) as usize];
                    file.read_exact_at(&mut bytes, start)?;
                    Ok(bytes)
                };
                spawn_blocking(read).await.map_err(io::Error::other)?
            }
        }
    }

    fn span(&self, index: usize) -> (u64, u64) {
        let start = index.checked_sub(1).and_then(|before| self.ends.get(before)).copied();
        let start = start.unwrap_or(0);
        (start, self.ends.get(index).copied().unwrap_or(start))
    }
}

/// A transfer that is being packed.
struct Spool<'a> {
    folder: &'a Path,
    ends: Vec<u64>,
    buffer: Buffer,
}

impl<'a> Spool<'a> {
    fn new(folder: &'a Path) -> Self {
        Self { folder, ends: Vec::new(), buffer: Buffer::Memory(Vec::new()) }
    }

    fn put(&mut self, segment: &[u8]) -> Result<(), TransferError> {
        let start = self.ends.last().copied().unwrap_or(0);
        let written = match &mut self.buffer {
            Buffer::Memory(bytes) if bytes.len() + segment.len() <= MEMORY_BYTES_MAX => {
                bytes.extend_from_slice(segment);
                Ok(())
            }
            Buffer::Memory(bytes) => {
                let moved = unlinked_file(self.folder).and_then(|file| {
                    file.write_all_at(bytes, 0)?;
                    file.write_all_at(segment, start)?;
                    Ok(file)
                });
                moved.map(|file| self.buffer = Buffer::File(Arc::new(file)))
            }
            Buffer::File(file) => file.write_all_at(segment, start),
        };
        self.ends.push(start + segment.len() as u64);
        written.map_err(|source| {
            StoreError::Io { doing: "write", path: FILE.to_owned(), source }.into()
        })
    }
}

/// A file that the system deletes when no process uses it any more.
fn unlinked_file(folder: &Path) -> io::Result<File> {
    let path = folder.join(FILE);
    let mut options = OpenOptions::new();
    let file =
        options.read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}
