//! Takes a state into a volume while its parts arrive.

use std::io;

use hedgerow_replication::chunk::CHUNK_BYTES;

use super::{Import, Part, Source, body};
use crate::state::View as _;
use crate::tree::Root;
use crate::volume::{Chunk, Slot, Volume};
use crate::{Error, Result};

impl Volume {
    /// Reads all parts, and those chunks that the head does not have at the same path and offset. `check` sees each
    /// part first. Nothing is committed.
    ///
    /// With `stages`, continue with [`Volume::fold_and_keep`]. Otherwise the chunks are packed for [`Volume::keep_as`].
    pub fn receive(
        &mut self,
        source: &mut dyn Source,
        stages: bool,
        mut check: impl FnMut(&Part) -> Result<()>,
    ) -> Result<Root> {
        self.check_head()?;
        let (mut import, mut unsynced_bytes) = (Import::new(self.trees(), self.head())?, 0);
        loop {
            let part = source.next_part()?;
            check(&part)?;
            import.add(&part)?;
            let wanted = self.wanted_of(&import, &part)?;
            source.announce(&mut wanted.iter().map(|it| (it.id, it.len as u32)));
            for chunk in &wanted {
                let bytes = source.read_chunk(&chunk.id).map_err(io::Error::other)?;
                if stages {
                    self.put_checked(chunk, &bytes)?;
                } else if bytes.len() != chunk.len || self.pack(&bytes)? != chunk.id {
                    return Err(Error::bad_peer("a chunk has the wrong length or content"));
                }
                unsynced_bytes += chunk.len.max(BLOCK_BYTES);
                if unsynced_bytes >= SYNC_BYTES {
                    self.fs.sync()?;
                    unsynced_bytes = 0;
                }
            }
            if part.is_last {
                return import.finish();
            }
        }
    }

    fn wanted_of(&self, import: &Import, part: &Part) -> Result<Vec<Chunk>> {
        let (mut wanted, mut files) = (Vec::new(), self.files(self.head()));
        for piece in part.pieces() {
            let Some(body) = body(piece.entry) else { continue };
            let number = import.file(piece.entry.path.as_bytes())?;
            for at in body.chunks(CHUNK_BYTES) {
                let chunk =
                    Chunk { slot: Slot::new(number, at.index), id: at.id, len: at.len as usize };
                if self.head().chunk(number, at.index)? != Some(at.id) {
                    wanted.push(chunk);
                } else if files.read(&chunk)?.is_none() {
                    // A fold would leave this chunk as it is, and the damage may be the reason for the restore.
                    return Err(Error::damaged(format!("{} has wrong content", piece.entry.path)));
                }
            }
        }
        Ok(wanted)
    }
}

/// More unwritten data would stall the fsyncs of other services on this disk.
const SYNC_BYTES: usize = 32 << 20;
const BLOCK_BYTES: usize = 4096;
