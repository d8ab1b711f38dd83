//! Verified reads of states.

use std::io::ErrorKind::{InvalidInput, NotADirectory};
use std::sync::Arc;

use hedgerow_replication::{ChunkId, CkptId};

use super::{Chunk, Phase, Slot, Volume, file, file_spot, spot};
use crate::delta::States;
use crate::fs::{File, Fs};
use crate::packs::is_loss;
use crate::state::{Number, View};
use crate::tree::Root;
use crate::{Error, Result};

/// Reads chunks, and keeps the last file open.
pub struct Reader<'a> {
    volume: &'a Volume,
    files: Files,
}

/// The plain files by number, while the folder holds one state.
pub(crate) struct Files {
    pub(super) fs: Arc<dyn Fs>,
    state: Root,
    last: Option<(Number, Box<dyn File>)>,
}

impl Volume {
    /// A single [`Reader::read`].
    pub fn read(&self, state: &Root, slot: Slot) -> Result<Vec<u8>> {
        self.reader().read(state, slot)
    }

    /// For many reads.
    pub fn reader(&self) -> Reader<'_> {
        Reader { volume: self, files: self.files(self.head()) }
    }

    pub(crate) fn files(&self, state: &Root) -> Files {
        Files { fs: self.fs.clone(), state: state.clone(), last: None }
    }
}

impl Reader<'_> {
    /// A chunk of the head, of a kept state, or of the staged part of a target. A hole gives zeros, and a slot behind
    /// the end of the file gives nothing.
    pub fn read(&mut self, state: &Root, slot: Slot) -> Result<Vec<u8>> {
        if self.volume.record.phase != Phase::Rest {
            return Err(Error::invalid(
                "the volume is between two snapshots: let the agent finish that",
            ));
        }
        let Slot { number, index } = slot;
        let node = file(state, number)?
            .ok_or_else(|| Error::invalid(format!("the snapshot has no file {number}")))?;
        let Some(id) = state.chunk(number, index)? else {
            return Ok(vec![0; node.chunk_len(index)]);
        };
        let chunk = Chunk::new(number, &node, index, id);
        let in_file = self.files.read(&chunk);
        if let Ok(Some(bytes)) = in_file {
            return Ok(bytes);
        }
        if let Some(bytes) = self.volume.packs.get(&id)?.filter(|it| it.len() == chunk.len) {
            return Ok(bytes);
        }
        in_file?;
        let (path, offset) = (spot(state, number)?, slot.offset());
        Err(Error::damaged(format!("the content of {path} at byte {offset} is wrong or missing")))
    }

    /// What the file holds in the place of a damaged chunk. A page that cannot be read gives zeros.
    pub(crate) fn read_unverified(&self, state: &Root, slot: Slot) -> Result<Vec<u8>> {
        const PAGE_BYTES: usize = 4096;

        let len = file(state, slot.number)?.map_or(0, |node| node.chunk_len(slot.index));
        let file = self.volume.fs.open(&file_spot(self.volume.head(), slot.number)?)?;
        let mut bytes = vec![0; len];
        for (offset, page) in
            (slot.offset()..).step_by(PAGE_BYTES).zip(bytes.chunks_mut(PAGE_BYTES))
        {
            if file.read_at(offset, page).is_err() {
                page.fill(0);
            }
        }
        Ok(bytes)
    }
}

impl States for Reader<'_> {
    fn root(&self, id: CkptId) -> Option<Root> {
        self.volume.kept().get(&id).cloned()
    }

    fn chunk(&mut self, state: &Root, slot: Slot) -> Result<Vec<u8>> {
        self.read(state, slot)
    }
}

impl Files {
    /// The chunk, if its slot holds it.
    pub(crate) fn read(&mut self, chunk: &Chunk) -> Result<Option<Vec<u8>>> {
        let number = chunk.slot.number;
        let file = match self.last.take().filter(|(last, _)| *last == number) {
            Some((_, file)) => file,
            None => match self.fs.open(&file_spot(&self.state, number)?) {
                Err(error) if is_loss(&error) => return Ok(None),
                // Another kind of entry has taken a name of the path.
                Err(error) if matches!(error.kind(), InvalidInput | NotADirectory) => {
                    return Ok(None);
                }
                file => file?,
            },
        };
        let mut bytes = vec![0; chunk.len];
        let len = match self.last.insert((number, file)).1.read_at(chunk.slot.offset(), &mut bytes)
        {
            Err(error) if is_loss(&error) => return Ok(None),
            len => len?,
        };
        Ok((len == chunk.len && ChunkId::of(&bytes) == chunk.id).then_some(bytes))
    }
}
