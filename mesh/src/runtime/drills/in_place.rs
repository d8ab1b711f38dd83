//! Copies a state in place for a drill, beside the store's thread.
//!
//! An overlay on the standby's folder would save the copy. But its lower folder must not change, so folds and their
//! receipts would wait for the drill. And the writable layer of a container cannot be on an overlay.

use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hedgerow_replication::CkptId;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::parts::{self, Kept, Parts};
use hedgerow_volume::state::{CHUNK, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{Offline, Slot};
use rustix::fs::syncfs;

use super::sandbox::{RESERVE_BYTES, check_space};
use crate::copies::in_place::{self, open_offline};
use crate::copies::log::LogFolder;
use crate::copies::store_worker::{Queue, StoreWorker};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// What an entry takes on the disk beyond its content, roughly.
const ENTRY_BYTES: u64 = 4096;
/// The copy is synced after so many chunks, at most 8 MiB. So the sync for a receipt never waits for more.
const SYNC_CHUNKS: u64 = 512;

/// Where a drill finds the states of its instance.
pub(crate) struct Origin<'a> {
    pub(crate) queue: Queue,
    pub(crate) store: &'a Path,
    pub(crate) service: &'a Path,
    pub(crate) cancelled: &'a AtomicBool,
    /// Counts the bytes of the copy.
    pub(crate) written: &'a Cell<u64>,
}

impl Origin<'_> {
    /// Writes the newest state and the log after it to `to`, and checks each chunk. False: that state is not in place.
    /// `scratch` is a folder on the same disk.
    pub(crate) fn copy_newest(self, scratch: &Path, to: &Path) -> Result<bool> {
        if Folder::open(in_place::home(self.store)).is_err() {
            return Ok(false);
        }
        let Some((id, _pin)) = self.queue.wait(StoreWorker::pin_newest_root)?? else {
            return Ok(false);
        };
        let volume =
            open_offline(self.store, self.service)?.filter(|it| it.kept().contains_key(&id));
        let mut volume = volume.ok_or("its newest state is lost")?;
        let (totals, disk) = (volume.kept()[&id].totals()?, Folder::open(scratch)?);
        // A takeover renames the folder, so it needs no space for the state.
        let needed =
            totals.bytes.min(totals.chunks * CHUNK) + totals.entries * ENTRY_BYTES + RESERVE_BYTES;
        let too_full = |why| {
            format!("{why} for a second copy of the data. Scrubs still verify the standby's copy")
        };
        check_space(&disk, needed).map_err(too_full)?;
        let root = self.with_tail(&mut volume, id, scratch)?;
        let (mut count, mut failure) = (0_u64, None);
        let mut read = |slot| -> Result<_> {
            if self.cancelled.load(Ordering::Acquire) {
                return Err("it was cancelled".into());
            }
            count += 1;
            if count.is_multiple_of(SYNC_CHUNKS) {
                syncfs(disk.open_itself()?)?;
                // The real copies grow meanwhile.
                check_space(&disk, RESERVE_BYTES / 2)
                    .or_else(|_| check_space(&disk, needed))
                    .map_err(too_full)?;
            }
            let bytes = self.read(&mut volume, &root, slot)?;
            self.written.set(self.written.get() + ENTRY_BYTES.max(bytes.len() as u64));
            Ok(bytes)
        };
        // The first words of an error tell whether it counts against the copy, so it must come out unchanged.
        let read = |slot| {
            read(slot).map_err(|error| {
                failure = Some(error);
                hedgerow_volume::Error::invalid("the drill has ended")
            })
        };
        let written = parts::restore(
            &mut Kept::new(Parts::new(&root, id, b"")?, read),
            to,
            RestoreOptions::default(),
        );
        written.map(|()| true).map_err(|error| failure.unwrap_or_else(|| error.into()))
    }

    fn with_tail(&self, volume: &mut Offline, id: CkptId, scratch: &Path) -> Result<Root> {
        let inbox = LogFolder::in_store(self.store).inbox();
        let error = match volume.with_tail(id, &inbox, Arc::new(OsVfs::new(scratch.join("tail"))?))
        {
            Ok(root) => return Ok(root),
            Err(error) => error,
        };
        if matches!(error, hedgerow_volume::Error::Damaged(_)) {
            self.queue.put(|worker| worker.suspect(Slot::default()));
        }
        match self.queue.wait(StoreWorker::pin_newest_root)?? {
            // A newer state has replaced the log while it was read.
            Some((newest, _)) if newest > id => Ok(volume.kept()[&id].clone()),
            _ => Err(error.into()),
        }
    }

    /// Only the store's thread can tell damage from a fold. It then asks for a repair.
    fn read(&self, volume: &mut Offline, root: &Root, slot: Slot) -> Result<Vec<u8>> {
        if let Ok(bytes) = volume.read(root, slot) {
            return Ok(bytes);
        }
        let id = root.chunk(slot.number, slot.index)?.ok_or("its index cannot be read")?;
        let path = root.path(slot.number)?.unwrap_or_default();
        let found = self.queue.wait(move |worker| worker.find_chunk(slot, id))??;
        found.ok_or_else(|| {
            format!("./{} is damaged: check the disk", String::from_utf8_lossy(&path)).into()
        })
    }
}
