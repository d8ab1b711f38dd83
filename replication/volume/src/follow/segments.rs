//! Reads the bytes of writes from the log a second time. The checksum of a record covers only the first read, so each
//! part has its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{LogError, Position, Reader};
use hedgerow_replication::vfs::Vfs;

use super::patches::{Patch, Patches, Source};
use crate::volume::Slot;
use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Segments {
    reader: Reader,
    ids: Vec<CkptId>,
    /// The bytes of the last [`Segments::prefetch`].
    prefetched: BTreeMap<Address, Vec<u8>>,
}

/// Where the log has some bytes. The order is that of the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Address {
    /// An index into the segments of the tail.
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) checksum: u32,
}

impl Segments {
    pub(super) fn new(disk: Arc<dyn Vfs>) -> Self {
        Self { reader: Reader::new(disk), ids: Vec::new(), prefetched: BTreeMap::new() }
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

    /// Reads the writes to the first of these slots in the order of the log: a compressed log is slow in any other order.
    /// Returns those slots, at least one. A later [`Segments::read`] reports a log that cannot be read.
    pub(super) fn prefetch(
        &mut self,
        patches: &Patches,
        slots: impl Iterator<Item = Result<Slot>>,
    ) -> Result<Vec<Slot>> {
        let (mut taken, mut writes, mut memory_bytes) = (Vec::new(), Vec::new(), 0);
        'slots: for slot in slots {
            let slot = slot?;
            taken.push(slot);
            for list in patches.of(slot) {
                for Patch { range, source } in list? {
                    if let Source::Log(address) = source {
                        writes.push((address, range.len()));
                        memory_bytes += range.len();
                    }
                    memory_bytes += WRITE_OVERHEAD_BYTES;
                }
                // The further writes to this slot are read in the order of the log anyway.
                if memory_bytes > PREFETCH_BYTES {
                    break 'slots;
                }
            }
        }

        self.prefetched.clear();
        writes.sort_unstable();
        for (address, length) in writes {
            let mut bytes = vec![0; length];
            let Ok(()) = self.read(address, &mut bytes) else { break };
            self.prefetched.insert(address, bytes);
        }
        Ok(taken)
    }

    pub(super) fn read(&mut self, address: Address, into: &mut [u8]) -> Result<()> {
        if let Some(bytes) = self.prefetched.get(&address).filter(|it| it.len() == into.len()) {
            into.copy_from_slice(bytes);
            return Ok(());
        }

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

/// Each prefetch of scattered writes decompresses the whole log, which usually has up to 32 MiB.
const PREFETCH_BYTES: usize = if cfg!(test) { 64 << 10 } else { 8 << 20 };
/// The memory of a prefetched write in the map and in the allocator.
const WRITE_OVERHEAD_BYTES: usize = 96;
