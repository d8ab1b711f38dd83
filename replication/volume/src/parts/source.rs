//! The parts of a state together with their content, wherever they come from.

use std::cell::RefCell;
use std::io;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, SealedManifest};

use super::{Part, Parts, Slots};
use crate::Result;
use crate::volume::Slot;

/// Gives the parts of one state, and the chunks of the current part. All methods block.
pub trait Source: ChunkSource {
    /// Moves to the next part. Do not call it after the last one.
    fn next_part(&mut self) -> io::Result<Part>;

    /// Says that exactly these chunks, with these lengths, are read next and in this order. Call it before any read.
    fn announce(&mut self, _chunks: &mut dyn Iterator<Item = (ChunkId, u32)>) {}
}

/// A manifest with its chunks.
pub struct Whole<'a>(&'a SealedManifest, &'a dyn ChunkSource);

/// A state of a volume.
pub struct Kept<R> {
    parts: Parts,
    slots: Slots,
    read: RefCell<R>,
}

/// Gives `take` each part. It must read the chunks in the order of the manifest. Success means that it has had all.
pub fn for_each(
    source: &mut dyn Source,
    mut take: impl FnMut(&Part, &dyn ChunkSource) -> io::Result<()>,
) -> io::Result<()> {
    let mut previous = None;
    loop {
        let part = source.next_part()?;
        part.check_follows(previous.take().as_ref())?;
        source.announce(&mut part.manifest.chunks());
        take(&part, &*source)?;
        if part.is_last {
            return Ok(());
        }
        previous = Some(part);
    }
}

impl<'a> Whole<'a> {
    /// A source with one part.
    pub fn new(manifest: &'a SealedManifest, chunks: &'a dyn ChunkSource) -> Self {
        Self(manifest, chunks)
    }
}

impl Source for Whole<'_> {
    fn next_part(&mut self) -> io::Result<Part> {
        Ok(Part::whole(self.0.clone()))
    }
}

impl ChunkSource for Whole<'_> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.1.read_chunk(id)
    }
}

impl<R: FnMut(Slot) -> Result<Vec<u8>>> Kept<R> {
    /// `read` gives a verified chunk of the state of `parts`.
    pub fn new(parts: Parts, read: R) -> Self {
        Self { parts, slots: Slots::new(), read: RefCell::new(read) }
    }
}

impl<R: FnMut(Slot) -> Result<Vec<u8>>> Source for Kept<R> {
    fn next_part(&mut self) -> io::Result<Part> {
        self.slots.clear();
        let (part, slots) = self.parts.next_part()?;
        self.slots = slots;
        Ok(part)
    }
}

impl<R: FnMut(Slot) -> Result<Vec<u8>>> ChunkSource for Kept<R> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        let slot = self.slots.get(id).ok_or(StoreError::ChunkMissing { id: *id })?;
        (self.read.borrow_mut())(*slot).map_err(|error| StoreError::Io {
            doing: "read",
            path: "the snapshot".to_owned(),
            source: error.into(),
        })
    }
}
