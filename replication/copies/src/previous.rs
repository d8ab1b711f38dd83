//! A folder with an earlier copy of a state, as a source of the chunks that have not changed.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use hedgerow_replication::capture::CaptureError;
use hedgerow_replication::chunk::{ChunkSink, ChunkSource};
use hedgerow_replication::manifest::{ChunkAt, Kind};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{CaptureOptions, ChunkId, CkptId, Layer, SealedManifest};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::parts::{self, Part, Source};

use super::aside::walk;
use super::uploads::require_space;
use crate::state::{page_bytes, wall_ns};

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
struct Layered<'a>(LocalCopy, &'a mut dyn Source);

/// Replaces a folder with a state, in one step. `source` gives only the chunks that the folder lacks. Blocks.
pub fn replace(folder: &Path, source: &mut dyn Source) -> io::Result<()> {
    // Both copies exist for a while. An attempt that cannot succeed must not fill the disk.
    if let Ok(old) = Folder::open(folder) {
        require_space(folder, walk::bytes(&old, Path::new(""))).map_err(io::Error::other)?;
    }
    let options = RestoreOptions { ignore_owners: !rustix::process::geteuid().is_root() };
    parts::restore(&mut Layered(LocalCopy::empty(folder), source), folder, options)
}

impl LocalCopy {
    fn empty(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), state: None, chunks: BTreeMap::new() }
    }

    /// What a folder has for this part. One that is missing or cannot be read has no chunks.
    fn for_part(folder: &Path, part: &Part) -> Self {
        if part.is_whole() {
            return Self::capture(folder.to_owned())
                .map_or_else(|_| Self::empty(folder), |it| it.0);
        }
        // A list of all chunks of a large folder does not fit in memory. So only those count that have not moved.
        let mut copy = Self { state: Some(part.manifest.clone()), ..Self::empty(folder) };
        for (id, place) in places(&part.manifest) {
            if !copy.chunks.contains_key(&id) && copy.read(&place).is_some() {
                copy.chunks.insert(id, place);
            }
        }
        copy
    }

    /// Reads a folder that no program changes, and also returns its state.
    pub(crate) fn capture(folder: PathBuf) -> Result<(Self, SealedManifest), CaptureError> {
        let options = CaptureOptions {
            ckpt: CkptId::default(),
            layer: Layer::Instance,
            page_bytes: page_bytes(),
            now_ns: wall_ns(),
            previous: None,
            full: true,
        };
        let state = hedgerow_replication::capture(&folder, &options, &mut NullSink)?.manifest;
        let chunks = places(&state).collect();
        Ok((Self { folder, state: Some(state.clone()), chunks }, state))
    }

    /// The content in the order of the files. It ends early at a chunk that cannot be read.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (ChunkId, Vec<u8>)> {
        let all = self.state.iter().flat_map(|state| state.chunks());
        all.map_while(|(id, _)| Some((id, self.read(self.chunks.get(&id)?)?)))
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

/// Each chunk of a state, with the index of its file among the entries, and its position in the file.
fn places(state: &SealedManifest) -> impl Iterator<Item = (ChunkId, (usize, ChunkAt))> {
    let files = state.entries.iter().enumerate().filter_map(move |(file, entry)| {
        let Kind::File(body) = &entry.kind else { return None };
        Some(body.chunks(state.chunk_bytes).map(move |at| (at.id, (file, at))))
    });
    files.flatten()
}

impl Source for Layered<'_> {
    fn next_part(&mut self) -> io::Result<Part> {
        self.0.chunks.clear();
        let part = self.1.next_part()?;
        self.0 = LocalCopy::for_part(&self.0.folder, &part);
        Ok(part)
    }

    fn announce(&mut self, chunks: &mut dyn Iterator<Item = (ChunkId, u32)>) {
        self.1.announce(&mut chunks.filter(|(id, _)| !self.0.chunks.contains_key(id)));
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
