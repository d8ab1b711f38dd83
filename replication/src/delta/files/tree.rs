//! Ordinary files and folders as states. Their chunks are read in place.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::{FileError, failed, publish};
use crate::capture::{CaptureError, CaptureOptions, capture, capture_file};
use crate::chunk::{CHUNK_BYTES, ChunkId, ChunkSink, ChunkSource};
use crate::delta::{ChunkStore, DeltaError};
use crate::manifest::{
    CkptId, FileBody, Kind, Layer, Manifest, ManifestBuilder, Meta, SealedManifest,
};
use crate::path::RelPath;
use crate::restore::{RestoreOptions, restore};
use crate::store::StoreError;

/// The checkpoint id of a state encodes whether the state is a folder or a single file.
pub(super) const FOLDER: CkptId = CkptId { epoch: 0, seq: 0 };
const FILE: CkptId = CkptId { epoch: 0, seq: 1 };
/// The name of the single file in its state.
const FILE_NAME: &str = "file";
/// The same on every machine, so that equal files give equal states.
const PAGE_BYTES: u32 = 4096;
/// The result belongs to the user who applies the delta, so setuid and setgid would give this user's rights away.
const MODE_BITS: u32 = 0o1777;
const OPEN_FILES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Old,
    New,
}

/// Chunks that stay in their files. Each chunk is verified when it is read.
#[derive(Debug, Default)]
pub struct FileChunks {
    paths: Vec<PathBuf>,
    /// For each chunk: the index into `paths`, the offset and the length.
    locations: BTreeMap<ChunkId, (u32, u64, u32)>,
    open: RefCell<BTreeMap<u32, File>>,
}

impl FileChunks {
    /// Reads a folder as a state with all its metadata, and records the location of each chunk.
    pub fn capture(&mut self, folder: &Path) -> Result<SealedManifest, FileError> {
        let options = CaptureOptions {
            ckpt: FOLDER,
            layer: Layer::Instance,
            page_bytes: PAGE_BYTES,
            now_ns: 0,
            previous: None,
            full: true,
        };
        let captured = capture(folder, &options, &mut Discard)?;
        if let Some(path) = captured.report.special.first() {
            return Err(FileError::Special(path.under(folder)));
        }
        if let Some(path) = captured.report.unsettled.first() {
            return Err(FileError::Unsettled(path.under(folder)));
        }
        for (entry, body) in captured.manifest.files() {
            self.add_file(entry.path.under(folder), body);
        }
        Ok(captured.manifest)
    }

    /// Reads a file or a folder as a state, with only the metadata that a delta file includes.
    pub(super) fn read(&mut self, path: &Path, side: Side) -> Result<SealedManifest, FileError> {
        let stat = path.metadata().map_err(failed("read", path))?;
        if !stat.is_dir() && !stat.is_file() {
            return Err(FileError::Special(path.to_owned()));
        }
        let path = path.canonicalize().map_err(failed("read", path))?;
        let found = match stat.is_dir() {
            true => self.capture(&path)?,
            false => self.capture_file(path, stat.mode())?,
        };
        let mut state = Manifest::clone(&found);
        if side == Side::Old {
            // Copies of the old files may differ in their permissions and hard links. So use default modes and no hard
            // links.
            state.root.mode = 0o755;
            for entry in &mut state.entries {
                if let Kind::HardLink(target) = &entry.kind {
                    entry.kind = Kind::File(found.file(target).cloned().unwrap_or_default());
                }
                entry.meta.mode = if entry.kind == Kind::Folder { 0o755 } else { 0o644 };
            }
        }
        strip_metadata(state, 0)
    }

    fn capture_file(&mut self, path: PathBuf, mode: u32) -> Result<SealedManifest, FileError> {
        let Some(body) = capture_file(&path, CHUNK_BYTES, &mut Discard)? else {
            return Err(FileError::Unsettled(path));
        };
        self.add_file(path, &body);
        let mut builder = ManifestBuilder::new(FILE, Layer::Instance, PAGE_BYTES);
        let meta = Meta { mode: mode & MODE_BITS, ..Meta::default() };
        builder.entry(RelPath::new(FILE_NAME).map_err(CaptureError::from)?, meta, Kind::File(body));
        Ok(builder.seal().map_err(CaptureError::from)?)
    }

    /// Returns a chunk store that writes new chunks to the file `path`.
    pub(super) fn spill_to(&mut self, path: PathBuf) -> Result<Spill<'_>, FileError> {
        let file = File::create_new(&path).map_err(failed("create", &path))?;
        self.paths.push(path);
        Ok(Spill { number: self.paths.len() as u32 - 1, chunks: self, file, end: 0 })
    }

    fn add_file(&mut self, path: PathBuf, body: &FileBody) {
        for at in body.chunks(CHUNK_BYTES) {
            let offset = at.index * u64::from(CHUNK_BYTES);
            self.locations.insert(at.id, (self.paths.len() as u32, offset, at.len));
        }
        self.paths.push(path);
    }

    fn error(&self, doing: &'static str, number: u32, source: io::Error) -> StoreError {
        StoreError::Io { doing, path: self.paths[number as usize].display().to_string(), source }
    }
}

impl ChunkSource for FileChunks {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        let &(number, offset, len) =
            self.locations.get(id).ok_or(StoreError::ChunkMissing { id: *id })?;
        let failed = |source| self.error("read", number, source);
        let mut open = self.open.borrow_mut();
        if !open.contains_key(&number) {
            if open.len() == OPEN_FILES_MAX {
                open.clear();
            }
            open.insert(number, File::open(&self.paths[number as usize]).map_err(failed)?);
        }
        let mut bytes = vec![0; len as usize];
        open[&number].read_exact_at(&mut bytes, offset).map_err(failed)?;
        match ChunkId::of(&bytes) == *id {
            true => Ok(bytes),
            false => Err(failed(io::Error::other("the file has changed meanwhile"))),
        }
    }
}

pub(super) struct Spill<'a> {
    chunks: &'a mut FileChunks,
    file: File,
    number: u32,
    end: u64,
}

impl ChunkStore for Spill<'_> {
    fn load(&mut self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.chunks.read_chunk(id)
    }

    fn save(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        let written = self.file.write_all_at(bytes, self.end);
        written.map_err(|source| self.chunks.error("write", self.number, source))?;
        self.chunks.locations.insert(id, (self.number, self.end, bytes.len() as u32));
        self.end += bytes.len() as u64;
        Ok(())
    }
}

struct Discard;

impl ChunkSink for Discard {
    fn holds(&self, _: &ChunkId) -> bool {
        true
    }

    fn put(&mut self, _: ChunkId, _: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Writes a state into the folder `scratch`, and then moves it to `out`.
pub(super) fn write(
    state: &Manifest,
    chunks: &FileChunks,
    scratch: &Path,
    out: &Path,
) -> Result<(), FileError> {
    let now_ns = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_nanos() as i64);
    // Only a folder that its owner may write to can move to another parent.
    let movable = Manifest { root: Meta { mode: 0o700, ..Meta::default() }, ..state.clone() };
    restore(
        &strip_metadata(movable, now_ns)?,
        chunks,
        scratch,
        RestoreOptions { ignore_owners: true },
    )?;
    if state.ckpt != FOLDER {
        return publish(&scratch.join(FILE_NAME), out);
    }
    publish(scratch, out)?;
    let mode = Permissions::from_mode(state.root.mode & MODE_BITS);
    fs::set_permissions(out, mode).map_err(failed("set the permissions of", out))
}

/// Removes the metadata that a delta file does not include.
fn strip_metadata(mut state: Manifest, mtime_ns: i64) -> Result<SealedManifest, FileError> {
    for meta in state.entries.iter_mut().map(|entry| &mut entry.meta).chain([&mut state.root]) {
        *meta = Meta { mode: meta.mode & MODE_BITS, mtime_ns, ..Meta::default() };
    }
    Ok(state.seal().map_err(DeltaError::from)?)
}
