//! Gives a drill the newest state and the log after it, beside the store's thread: as a copy, or as a [fork] of a large
//! state in place.

pub mod fork;

use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hedgerow_replication::log::replay;
use hedgerow_replication::restore::{RestoreOptions, restore};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{ChunkId, CkptId, Store};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::parts::{self, Kept, Parts};
use hedgerow_volume::state::{CHUNK, Totals, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{Offline, Slot};
use rustix::fs::{fstatvfs, syncfs};

use self::fork::{Fork, Task};
use crate::damage::DamageLog;
use crate::in_place::open::open_offline;
use crate::kept::pins::Pin;
use crate::layout::{LogFolder, STATES, home, store_root};
use crate::queue::Queue;
use crate::state::to_checkpoint_id;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A drill leaves this much free space on the disk for the real copies, bytes.
const RESERVE_BYTES: u64 = 256 << 20;
/// What an entry takes on the disk beyond its content, roughly.
const ENTRY_BYTES: u64 = 4096;
/// The copy is synced after so many bytes. So the sync for a receipt never waits for more.
const SYNC_BYTES: u64 = 2 << 20;
/// The copy then leaves the disk to the services for twice as long as the sync took, and at most for this time.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// A larger state is not copied, even if the copy fits. A copy verifies all chunks, but wears the disk.
const COPY_BYTES_MAX: u64 = 1 << 30;
/// What the rows of a fork take for an entry and for a chunk, roughly.
const ENTRY_ROW_BYTES: u64 = 256;
const CHUNK_ROW_BYTES: u64 = 40;
/// A fork leaves at most this part of a small disk free.
const RESERVE_PART: u64 = 10;
/// Because of the first words, `Drill::has_failed` does not count this.
const GAVE_WAY: &str =
    "a drill needs more free disk: the standby has dropped the tested snapshot for a newer one";

/// Where a drill finds the states of its instance.
pub struct Origin<'a> {
    /// None: the store has no thread, so it has no volume.
    pub queue: Option<Queue>,
    pub store: &'a Path,
    pub service: &'a Path,
    pub cancelled: &'a AtomicBool,
    /// Counts the bytes of the copy.
    pub written: &'a Cell<u64>,
}

impl Origin<'_> {
    /// The newest state and the log after it as a fork, which `program` serves. None: that state is not in place, a copy
    /// is better, or this board cannot serve files.
    pub fn fork_newest(&self, scratch: &Path, program: &Path) -> Result<Option<Fork>> {
        let Some(queue) = &self.queue else { return Ok(None) };
        let Some((id, pin, volume)) = self.newest(queue)? else { return Ok(None) };
        let (totals, disk) = (volume.kept()[&id].totals()?, Folder::open(scratch)?);
        drop(volume);
        let copy = copy_bytes(&totals);
        if copy <= COPY_BYTES_MAX && check_space(&disk, copy + RESERVE_BYTES).is_ok()
            || hedgerow_files::check().is_err()
        {
            return Ok(None);
        }
        let size = fstatvfs(&disk).map(|it| it.f_blocks.saturating_mul(it.f_frsize))?;
        let reserve = fork_reserve(size);
        let rows = totals.entries * ENTRY_ROW_BYTES + totals.chunks * CHUNK_ROW_BYTES;
        check_space(&disk, rows + reserve)?;
        let [store, service, scratch] = [self.store, self.service, scratch].map(Path::to_owned);
        let task = Task { store, service, scratch, state: (id.epoch, id.seq), reserve };
        Fork::open(program, &task, (queue.clone(), pin), self.cancelled)
    }

    fn newest(&self, queue: &Queue) -> Result<Option<(CkptId, Pin, Offline)>> {
        if Folder::open(home(self.store)).is_err() {
            return Ok(None);
        }
        let Some((id, pin)) = queue.wait(|worker| worker.storage.pin_newest_root())?? else {
            return Ok(None);
        };
        let volume =
            open_offline(self.store, self.service)?.filter(|it| it.kept().contains_key(&id));
        Ok(Some((id, pin, volume.ok_or("its newest snapshot is lost")?)))
    }

    /// Writes the newest state and the log after it to `to`, and checks each chunk. False: there is no state. `scratch`
    /// is a folder on the same disk.
    pub fn copy_newest(mut self, scratch: &Path, to: &Path) -> Result<bool> {
        if let Some(queue) = self.queue.take()
            && self.copy_in_place(&queue, scratch, to)?
        {
            return Ok(true);
        }
        copy_manifest(self.store, &Folder::open(scratch)?, to)
    }

    /// False: the newest state is not in place.
    fn copy_in_place(&self, queue: &Queue, scratch: &Path, to: &Path) -> Result<bool> {
        let Some((id, _pin, mut volume)) = self.newest(queue)? else { return Ok(false) };
        let (totals, disk) = (volume.kept()[&id].totals()?, Folder::open(scratch)?);
        // A takeover renames the folder, so it needs no space for the state.
        let needed = copy_bytes(&totals) + RESERVE_BYTES;
        let too_full = |why| {
            format!("{why} for a second copy of the data. Scrubs still verify the standby's copy")
        };
        check_space(&disk, needed).map_err(too_full)?;
        let root = self.with_tail(queue, &mut volume, id, scratch)?;
        let (mut synced, mut failure) = (self.written.get(), None);
        let mut read = |slot| -> Result<_> {
            if self.cancelled.load(Ordering::Acquire) {
                return Err("it was cancelled".into());
            }
            if self.written.get() - synced >= SYNC_BYTES {
                let began = Instant::now();
                syncfs(disk.open_itself()?)?;
                std::thread::sleep(PAUSE_MAX.min(2 * began.elapsed()));
                synced = self.written.get();
                // The real copies grow meanwhile.
                check_space(&disk, RESERVE_BYTES / 2)
                    .or_else(|_| check_space(&disk, needed))
                    .map_err(too_full)?;
            }
            let bytes = read_chunk(queue, &mut volume, id, &root, slot)?;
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

    fn with_tail(
        &self,
        queue: &Queue,
        volume: &mut Offline,
        id: CkptId,
        scratch: &Path,
    ) -> Result<Root> {
        let inbox = LogFolder::in_store(self.store).inbox();
        let error = match volume.with_tail(id, &inbox, Arc::new(OsVfs::new(scratch.join("tail"))?))
        {
            Ok(root) => return Ok(root),
            Err(error) => error,
        };
        let is_damaged = matches!(error, hedgerow_volume::Error::Damaged(_));
        match is_outdated(queue, id, is_damaged)? {
            true => Ok(volume.kept()[&id].clone()),
            false => Err(error.into()),
        }
    }
}

fn read_chunk(
    queue: &Queue,
    volume: &mut Offline,
    state: CkptId,
    root: &Root,
    slot: Slot,
) -> Result<Vec<u8>> {
    if let Ok(bytes) = volume.read(root, slot) {
        return Ok(bytes);
    }

    let id = root.chunk(slot.number, slot.index)?.ok_or("its index cannot be read")?;
    let path = root.path(slot.number)?.unwrap_or_default();
    find_chunk(queue, state, (slot, id), &String::from_utf8_lossy(&path))
}

/// The bytes that a fork leaves free on a disk of this size. No drill of a state begins with less.
pub fn fork_reserve(disk_bytes: u64) -> u64 {
    RESERVE_BYTES.min(disk_bytes / RESERVE_PART)
}

fn copy_bytes(totals: &Totals) -> u64 {
    totals.bytes.min(totals.chunks * CHUNK) + totals.entries * ENTRY_BYTES
}

/// For a log that cannot be read: whether a newer state has replaced it meanwhile.
fn is_outdated(queue: &Queue, state: CkptId, is_damaged: bool) -> Result<bool> {
    if is_damaged {
        queue.put(|worker| DamageLog(&worker.site).suspect(Slot::default()));
    }
    Ok(queue
        .wait(|worker| worker.storage.pin_newest_root())??
        .is_some_and(|(newest, _)| newest > state))
}

/// For a chunk that cannot be read. Only the store's thread can tell damage from a fold. It then asks for a repair.
fn find_chunk(
    queue: &Queue,
    state: CkptId,
    (slot, id): (Slot, ChunkId),
    path: &str,
) -> Result<Vec<u8>> {
    if let Some(bytes) = queue.wait(move |worker| worker.storage.find_chunk(slot, id))?? {
        return Ok(bytes);
    }
    let (_pin, is_kept) =
        queue.wait(move |worker| worker.storage.pin_given(to_checkpoint_id(state)))??;
    Err(if is_kept { format!("./{path} is damaged: check the disk") } else { GAVE_WAY.to_owned() }
        .into())
}

fn check_space(folder: &Folder, needed: u64) -> Result<()> {
    let disk = fstatvfs(folder)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
        return Err(format!("a drill needs {} MiB of free disk", needed >> 20).into());
    }
    Ok(())
}

/// Writes the newest state with a manifest and the log after it to a folder, and checks each chunk. The store and the log grow
/// meanwhile.
#[warn(clippy::disallowed_methods)]
fn copy_manifest(store: &Path, folder: &Folder, to: &Path) -> Result<bool> {
    if Folder::open(store).is_err() {
        return Ok(false);
    }
    let (inbox, store) =
        (LogFolder::in_store(store).inbox(), Store::open_to_read(&store_root(store))?);
    let Some(newest) = store.states(STATES).pop() else { return Ok(false) };
    let state = store.manifest(STATES, newest.ckpt)?;
    let bytes = state.files().map(|(_, body)| body.size);
    // A takeover during the drill needs space for the state, too.
    let needed = bytes.map(|size| size.saturating_mul(2)).fold(RESERVE_BYTES, u64::saturating_add);
    check_space(folder, needed)?;
    restore(&state, &store.chunks(STATES), to, RestoreOptions::default())?;
    replay(&inbox, newest.ckpt, to, RestoreOptions::default())?;
    Ok(true)
}
