//! A folder with an earlier copy of a state, as a source of the chunks that have not changed.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use hedgerow_replication::capture::CaptureError;
use hedgerow_replication::chunk::{ChunkSink, ChunkSource};
use hedgerow_replication::manifest::{ChunkAt, Kind};
use hedgerow_replication::restore::{RestoreError, RestoreOptions};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{CaptureOptions, ChunkId, CkptId, Layer, SealedManifest};
use hedgerow_sys::beneath::Folder;

use super::capture::{page_bytes, wall_ns};

/// What a folder holds. All methods block.
#[derive(Debug)]
pub(crate) struct LocalCopy {
    folder: PathBuf,
    state: Option<SealedManifest>,
    /// For each chunk, the index of its file among the entries, and its position in the file.
    chunks: BTreeMap<ChunkId, (usize, ChunkAt)>,
}

/// Discards all data: only the ids of the chunks are needed.
struct NullSink;

/// Reads a chunk from the folder if it is there, and otherwise from the second source.
struct Layered<'a>(&'a LocalCopy, &'a dyn ChunkSource);

impl LocalCopy {
    /// Reads a folder. One that is missing or cannot be read has no chunks.
    pub(crate) fn in_folder(folder: PathBuf) -> Self {
        match Self::capture(folder.clone()) {
            Ok((copy, _)) => copy,
            Err(_) => Self { folder, state: None, chunks: BTreeMap::new() },
        }
    }

    /// Reads a folder that no program changes, and also returns its state.
    pub(super) fn capture(folder: PathBuf) -> Result<(Self, SealedManifest), CaptureError> {
        let options = CaptureOptions {
            ckpt: CkptId::default(),
            layer: Layer::Instance,
            page_bytes: page_bytes(),
            now_ns: wall_ns(),
            previous: None,
            full: true,
        };
        let state = hedgerow_replication::capture(&folder, &options, &mut NullSink)?.manifest;
        let mut chunks = BTreeMap::new();
        for (file, entry) in state.entries.iter().enumerate() {
            let Kind::File(body) = &entry.kind else { continue };
            chunks.extend(body.chunks(state.chunk_bytes).map(|at| (at.id, (file, at))));
        }
        Ok((Self { folder, state: Some(state.clone()), chunks }, state))
    }

    /// The content in the order of the files. It ends early at a chunk that cannot be read.
    pub(super) fn chunks(&self) -> impl Iterator<Item = (ChunkId, Vec<u8>)> {
        let all = self.state.iter().flat_map(|state| state.chunks());
        all.map_while(|(id, _)| Some((id, self.read(self.chunks.get(&id)?)?)))
    }

    pub(crate) fn has(&self, id: &ChunkId) -> bool {
        self.chunks.contains_key(id)
    }

    /// Replaces the folder with a state, in one step. `others` gives the chunks that the folder lacks.
    pub(crate) fn replace(
        &self,
        state: &SealedManifest,
        others: &dyn ChunkSource,
    ) -> Result<(), RestoreError> {
        let options = RestoreOptions { ignore_owners: !rustix::process::geteuid().is_root() };
        hedgerow_replication::restore(state, &Layered(self, others), &self.folder, options)
    }

    fn read(&self, (entry, at): &(usize, ChunkAt)) -> Option<Vec<u8>> {
        let state = self.state.as_ref()?;
        let path = OsStr::from_bytes(state.entries[*entry].path.as_bytes());
        let file = Folder::open(&self.folder).and_then(|folder| folder.file(path)).ok()?;
        let mut bytes = vec![0; at.len as usize];
        file.read_exact_at(&mut bytes, at.index * u64::from(state.chunk_bytes)).ok()?;
        (ChunkId::of(&bytes) == at.id).then_some(bytes)
    }
}

impl ChunkSource for Layered<'_> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        match self.0.chunks.get(id) {
            Some(place) => self.0.read(place).ok_or(StoreError::ChunkMissing { id: *id }),
            None => self.1.read_chunk(id),
        }
    }
}

impl ChunkSink for NullSink {
    fn holds(&self, _: &ChunkId) -> bool {
        true
    }

    fn put(&mut self, _: ChunkId, _: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }
}
