//! Reads the bytes of writes from the log a second time. The checksum of a record covers only the first read, so each
//! part has its own.

use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{LogError, Position};
use hedgerow_replication::vfs::{Vfs, VfsFile};

use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Segments {
    disk: Arc<dyn Vfs>,
    ids: Vec<CkptId>,
    last: Option<Buffered>,
}

/// The segment that was read last. The parts of one write lie close together.
#[derive(Debug)]
struct Buffered {
    file: Box<dyn VfsFile>,
    len_bytes: u64,
    /// Where `bytes` begins.
    start: Position,
    bytes: Vec<u8>,
}

/// Where the log has some bytes.
#[derive(Clone, Copy)]
pub(super) struct Address {
    /// An index into the segments of the tail.
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) checksum: u32,
}

impl Segments {
    pub(super) fn new(disk: Arc<dyn Vfs>) -> Self {
        Self { disk, ids: Vec::new(), last: None }
    }

    /// Call it in the order of the log.
    pub(super) fn address(&mut self, at: Position, bytes: &[u8]) -> Result<Address> {
        if self.ids.last() != Some(&at.state) {
            self.ids.push(at.state);
        }

        let offset = u32::try_from(at.offset)
            .map_err(|_| Error::invalid("its segment is longer than a board can receive"))?;
        Ok(Address { segment: self.ids.len() as u32 - 1, offset, checksum: checksum(bytes) })
    }

    pub(super) fn read(&mut self, address: Address, into: &mut [u8]) -> Result<()> {
        let state = self.ids[address.segment as usize];
        let at = Position { state, offset: address.offset.into() };
        let mut last = match self.last.take().filter(|last| last.start.state == state) {
            Some(last) => last,
            None => {
                let file = self.disk.open(&state.to_string())?;
                Buffered { len_bytes: file.len_bytes()?, file, start: at, bytes: Vec::new() }
            }
        };

        last.read(at.offset, into)?;
        if checksum(into) != address.checksum {
            return Err(LogError::Damaged { at, why: "differs between two reads" }.into());
        }

        self.last = Some(last);
        Ok(())
    }
}

impl Buffered {
    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<()> {
        let len = into.len() as u64;
        if len >= BUFFER_BYTES {
            return Ok(self.file.read_at(offset, into)?);
        }

        let buffered_end = self.start.offset + self.bytes.len() as u64;
        if offset < self.start.offset || offset + len > buffered_end {
            let wanted = self.len_bytes.saturating_sub(offset).clamp(len, BUFFER_BYTES);
            self.bytes.resize(wanted as usize, 0);
            self.file.read_at(offset, &mut self.bytes)?;
            self.start.offset = offset;
        }

        into.copy_from_slice(&self.bytes[(offset - self.start.offset) as usize..][..into.len()]);
        Ok(())
    }
}

fn checksum(bytes: &[u8]) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(bytes).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}

const BUFFER_BYTES: u64 = 2 << 10;
