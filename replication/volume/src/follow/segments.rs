//! Reads the bytes of writes from the log a second time. The checksum of a record covers only the first read, so each
//! part has its own.

use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{LogError, Position, Reader};
use hedgerow_replication::vfs::Vfs;

use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Segments {
    reader: Reader,
    ids: Vec<CkptId>,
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
        Self { reader: Reader::new(disk), ids: Vec::new() }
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
        self.reader.read(at, into)?;
        if checksum(into) != address.checksum {
            return Err(LogError::Damaged { at, why: "differs between two reads" }.into());
        }
        Ok(())
    }
}

fn checksum(bytes: &[u8]) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(bytes).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}
