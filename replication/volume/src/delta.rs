//! Deltas of files: new content, encoded against a file of a kept state that the receiver has.
//!
//! Many programs save a whole file to change a few bytes. If its length changes, all later chunks get other hashes, so
//! deduplication does not help. A delta finds the moved bytes.
//!
//! The [encoder](hedgerow_replication::delta) compares two manifests. Here each of them has one sparse file: a
//! [`Window`] of the old file, and the new chunks. So work and memory do not depend on the size of the volume.
//!
//! A delta is a [frame] with these items:
//!
//! | item | content |
//! |---|---|
//! | first | six u64 LE: epoch and number of the state, the old file, first and end index of the window, the new file |
//! | second | the head, whose hashes verify the window and the result |
//! | all others | the frames of the encoder |

mod similar;
#[cfg(test)]
mod tests;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use hedgerow_replication::chunk::{CHUNK_BYTES, ChunkSink, ChunkSource};
use hedgerow_replication::delta::{Delta, Effort, Encoder, Head, Index};
use hedgerow_replication::manifest::{Extent, FileBody, Kind, ManifestBuilder, Meta};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, CkptId, Layer, SealedManifest};

pub use self::similar::{Sample, Search, Similar};
pub use self::transfer::Transfer;
use crate::state::{CHUNK, Number, View as _};
use crate::tree::Root;
use crate::volume::{Chunk, Slot, file};
use crate::{Error, Result, frame};

/// The kept states of a volume.
pub trait States {
    /// The root of a state, if it is kept.
    fn root(&self, id: CkptId) -> Option<Root>;

    /// A verified chunk of such a state.
    fn chunk(&mut self, state: &Root, slot: Slot) -> Result<Vec<u8>>;
}

/// The chunks of an old file to which a delta may refer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Window {
    state: CkptId,
    number: Number,
    indexes: Range<u64>,
}

/// A chunk with its bytes.
pub type Content = (Slot, Vec<u8>);

/// Makes deltas against one window.
#[derive(Debug)]
pub struct WindowEncoder {
    window: Window,
    index: Index,
    /// Whether the next delta must read the window into the index first.
    lacks_index: bool,
}

impl WindowEncoder {
    /// An encoder that finds moved bytes anywhere in the window. Its first delta reads the whole window.
    pub fn indexed(window: Window) -> Self {
        Self { window, index: Index::default(), lacks_index: true }
    }

    /// An encoder for bytes that have stayed at their offsets, such as the pages of a database.
    fn aligned(window: Window) -> Self {
        Self { window, index: Index::default(), lacks_index: false }
    }

    /// Encodes 1 to [`NEW_CHUNKS_MAX`] ascending chunks of one file. Only the last one may be short.
    ///
    /// An old chunk that cannot be read makes the delta longer.
    pub fn encode(
        &mut self,
        states: &mut dyn States,
        new: &[Content],
        effort: Effort,
    ) -> Result<Vec<u8>> {
        let (old, mut chunks) = self.window.open(states)?;
        let listed = new.iter().map(|(slot, bytes)| {
            let id = ChunkId::of(bytes);
            chunks.new.insert(id, bytes.clone());
            Chunk { slot: *slot, id, len: bytes.len() }
        });
        let mut encoder = Encoder::new(&manifest_of(listed.map(Ok))?, Some(&old));
        if std::mem::take(&mut self.lacks_index) {
            encoder.update_index(&mut self.index, &chunks, u64::MAX);
        }

        let new_number = new.first().map_or(0, |(slot, _)| slot.number);
        let mut items = vec![self.window.to_item(new_number), encoder.head().to_bytes()];
        while !encoder.is_done() {
            items.push(encoder.frame(&mut self.index, &chunks, effort).map_err(invalid)?);
        }
        Ok(frame::pack(&items, Effort::Fastest)?.0)
    }
}

/// The chunks in a delta from a peer: at most [`NEW_CHUNKS_MAX`], ascending.
///
/// Fails if the delta is malformed, or if this board cannot read the old file. Then ask for the plain bytes.
pub fn decode(states: &mut dyn States, delta: &[u8]) -> Result<Vec<Content>> {
    let malformed = || Error::bad_peer("a delta is malformed, or exceeds a limit");
    let mut items = frame::unpack(delta).ok_or_else(malformed)?.into_iter();
    let (window, new_number) =
        items.next().and_then(|item| Window::from_item(&item)).ok_or_else(malformed)?;
    let head = items.next().and_then(|item| Head::open(&item).ok());
    // The manifest of the new chunks takes one more chunk.
    let head = head.filter(|head| head.chunks() as usize <= NEW_CHUNKS_MAX + 1);
    let delta = Delta { head: head.ok_or_else(malformed)?, frames: items.collect() };

    let (old, mut chunks) = window.open(states)?;
    let new = delta.apply(Some(&old), &mut chunks).map_err(invalid)?;
    let mut files = new.files();
    let (Some((_, body)), None, CHUNK_BYTES) = (files.next(), files.next(), new.chunk_bytes) else {
        return Err(malformed());
    };

    let content = body.chunks(CHUNK_BYTES).map(|chunk| {
        Ok((Slot::new(new_number, chunk.index), chunks.read_chunk(&chunk.id).map_err(invalid)?))
    });
    content.collect()
}

impl Window {
    /// The chunks of the file `number` that hold these bytes, as far as they fit into a window.
    pub fn new(state: CkptId, number: Number, bytes: Range<u64>) -> Self {
        let first = bytes.start / CHUNK;
        let end = bytes.end.div_ceil(CHUNK).clamp(first, first + WINDOW_CHUNKS_MAX);
        Self { state, number, indexes: first..end }
    }

    fn to_item(&self, new_number: Number) -> Vec<u8> {
        let Self { state, number, indexes } = self;
        let fields = [state.epoch, state.seq, *number, indexes.start, indexes.end, new_number];
        fields.map(u64::to_le_bytes).concat()
    }

    fn from_item(item: &[u8]) -> Option<(Self, Number)> {
        let (fields, []) = item.as_chunks() else { return None };
        let [epoch, seq, number, first, end, new_number] =
            <[[u8; 8]; 6]>::try_from(fields).ok()?.map(u64::from_le_bytes);

        let window = Self { state: CkptId { epoch, seq }, number, indexes: first..end };
        (end.checked_sub(first)? <= WINDOW_CHUNKS_MAX).then_some((window, new_number))
    }

    /// The manifest of the window, and a reader for its chunks. This reads only the index of the volume.
    fn open<'a>(&self, states: &'a mut dyn States) -> Result<(SealedManifest, Chunks<'a>)> {
        let missing =
            || Error::invalid(format!("the old file of a delta is not in {}", self.state));
        let root = states.root(self.state).ok_or_else(missing)?;
        let node = file(&root, self.number)?.ok_or_else(missing)?;

        let mut old = BTreeMap::new();
        let listed = root.chunks(self.number, self.indexes.clone()).map(|row| {
            let (index, id) = row?;
            let chunk = Chunk::new(self.number, &node, index, id);
            old.insert(id, chunk.slot);
            Ok(chunk)
        });
        let manifest = manifest_of(listed)?;

        let (states, new, has_failed) = (RefCell::new(states), BTreeMap::new(), Cell::new(false));
        Ok((manifest, Chunks { states, root, old, new, has_failed }))
    }
}

/// The content of both manifests. Old chunks are read on demand.
struct Chunks<'a> {
    states: RefCell<&'a mut dyn States>,
    root: Root,
    old: BTreeMap<ChunkId, Slot>,
    new: BTreeMap<ChunkId, Vec<u8>>,
    /// A failed read can be slow, and an fsync may wait. So no other read follows it.
    has_failed: Cell<bool>,
}

impl ChunkSource for Chunks<'_> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        if let Some(bytes) = self.new.get(id) {
            return Ok(bytes.clone());
        }

        let missing = || StoreError::ChunkMissing { id: *id };
        let slot = self.old.get(id).filter(|_| !self.has_failed.get()).ok_or_else(missing)?;
        let read = self.states.borrow_mut().chunk(&self.root, *slot);
        self.has_failed.set(read.is_err());
        read.map_err(|_| missing())
    }
}

impl ChunkSink for Chunks<'_> {
    fn holds(&self, id: &ChunkId) -> bool {
        self.new.contains_key(id)
    }

    fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        self.new.insert(id, bytes.to_vec());
        Ok(())
    }
}

/// A manifest with one file, which has these ascending chunks at their own offsets, and holes elsewhere.
///
/// Both boards must get the same bytes, so each value here is a part of the protocol.
fn manifest_of(chunks: impl Iterator<Item = Result<Chunk>>) -> Result<SealedManifest> {
    let mut body = FileBody::default();
    for chunk in chunks {
        let Chunk { slot, id, len } = chunk?;
        let skipped = slot.index.saturating_sub(body.size.div_ceil(CHUNK));
        if skipped > 0 {
            body.extents.push(Extent::Hole { chunks: skipped });
        }

        match body.extents.last_mut() {
            Some(Extent::Data(ids)) => ids.push(id),
            _ => body.extents.push(Extent::Data(vec![id])),
        }
        body.size = slot.offset() + len as u64;
    }

    let mut builder = ManifestBuilder::new(CkptId::default(), Layer::Instance, 4096);
    builder.entry(RelPath::new("f").map_err(invalid)?, Meta::default(), Kind::File(body));
    builder.seal().map_err(invalid)
}

/// A delta that fails says nothing about the states of the volume.
fn invalid(error: impl std::fmt::Display) -> Error {
    Error::invalid(format!("a delta cannot be used: {error}"))
}

/// The most chunks in one delta: 2 MiB.
pub const NEW_CHUNKS_MAX: usize = 128;
/// The most chunks in a window: 16 MiB. Its index takes half of that in memory.
const WINDOW_CHUNKS_MAX: u64 = 1024;
