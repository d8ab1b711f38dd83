//! States in place whose id no capture has made: [undo states](crate::undo) and [uploads](crate::uploads).

use std::path::Path;
use std::{fs, io};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::files::sync_folder;
use hedgerow_volume::Error;
use hedgerow_volume::parts::Source;
use hedgerow_volume::state::{CHUNK, ROOT, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::Slot;

use super::home;
use crate::pinned::Pin;
use crate::progress::Phase;
use crate::store_worker::{Queue, StoreWorker, StoreWorkerError, ckpt, lacks_space};
use crate::undo::SPACE_FACTOR;
use crate::uploads::in_place::{Name, space_of};
use crate::uploads::{UploadError, require_space};

type Result<T, E = StoreWorkerError> = std::result::Result<T, E>;

/// The chunks that are read at once.
const BATCH_CHUNKS: usize = 128;

impl StoreWorker {
    /// Pins a state, also one that is still to come. Returns whether it is in place here.
    pub fn pin_root(&mut self, id: CheckpointId) -> Result<(Pin, bool)> {
        Ok((self.pins.add(id), self.kept_root(id)?.is_some()))
    }

    /// Whether a state that arrives leaves the folder as it is. The folder belongs to the data that a takeover needs.
    pub(crate) fn keeps_beside(&mut self, id: CheckpointId) -> Result<bool> {
        Ok(id.is_given() && (self.is_live() || !self.kept_ids()?.is_empty()))
    }

    /// The free space that such a state needs, if the disk lacks it. It differs from the head in so many `chunks`.
    pub(crate) fn lacks_space_beside(&mut self, root: &Root, chunks: u64) -> Result<Option<u64>> {
        let is_tight = lacks_space(self.folder(), chunks * CHUNK * SPACE_FACTOR);
        let (mut next, mut needed) = (is_tight.then(Slot::default), 0);
        while let Some(from) = next {
            let lacking;
            (lacking, next) = self.volume()?.lacking_to_keep(root, from, BATCH_CHUNKS)?;
            needed += lacking.iter().map(|it| it.len as u64 * SPACE_FACTOR).sum::<u64>();
        }
        Ok(lacks_space(self.folder(), needed).then_some(needed))
    }

    /// Makes the volume of an upload the volume of this instance, with one rename. False if that is not possible.
    pub fn take_upload(&mut self, upload: &Path) -> Result<bool> {
        self.make()?;
        let (from, to) = (home(upload), home(self.folder()));
        if to.exists() || fs::rename(&from, &to).is_err() {
            return Ok(false);
        }
        sync_folder(&to).and_then(|()| sync_folder(&from)).map_err(Error::from)?;
        self.before_keep().and_then(|()| self.end_doubt()).map(|()| true)
    }

    /// Keeps the upload `id`, whose parts `source` gives.
    pub fn receive_upload(
        &mut self,
        id: CheckpointId,
        source: &mut dyn Source,
    ) -> Result<(), UploadError> {
        let _meter = self.meter(Phase::Store);
        self.cancel_move()?;
        self.catch_up()?;
        let received = self.receive_parts(id, source);
        if matches!(received, Err(UploadError::Volume(Error::Damaged(_)))) {
            // The next attempt then gets the damaged chunks, too.
            self.check_index().and_then(|()| self.doubt_head())?;
        } else if received.is_err() {
            let volume = self.volume()?;
            volume.abort().and_then(|()| volume.collect())?;
        }
        received
    }

    fn receive_parts(
        &mut self,
        id: CheckpointId,
        source: &mut dyn Source,
    ) -> Result<(), UploadError> {
        // A live folder changes only at the start, after its files are set aside.
        let (folds, disk, mut name) = (!self.is_live(), self.folder().to_owned(), Name::default());
        let volume = self.volume()?;
        volume.abort()?;
        let is_first = volume.head().totals()?.entries == 0;
        let root = volume.receive(source, folds, |part| {
            name.add(part);
            let needed = if is_first && part.index == 0 { space_of(part) } else { 0 };
            require_space(&disk, needed).map_err(|it| Error::Io(io::Error::other(it)))
        })?;
        if name.id() != id {
            return Err(UploadError::Misnamed);
        }
        self.before_keep()?;
        let volume = self.volume()?;
        Ok(if folds {
            volume.fold_and_keep(&root, ckpt(id))
        } else {
            volume.keep_as(ckpt(id), &root)
        }?)
    }
}

impl Queue {
    /// Reads all of a state in place. Captures run between its jobs. False: there is no such state. Blocks.
    pub fn read_root(&self, id: CheckpointId) -> Result<bool> {
        let (root, _pin, _meter) = self.wait(move |worker| {
            (worker.kept_root(id), worker.pins.add(id), worker.meter(Phase::Read))
        })?;
        let Some(root) = root? else { return Ok(false) };
        let read = |slots: Vec<Slot>| {
            let root = root.clone();
            self.wait(move |worker| worker.read_slots(&root, &slots).map(drop))?
        };
        for_each_batch(&root, read).map(|()| true)
    }
}

/// Gives `read` the slots of all chunks of a state.
pub(super) fn for_each_batch(
    root: &Root,
    mut read: impl FnMut(Vec<Slot>) -> Result<()>,
) -> Result<()> {
    let (mut last, mut slots) = (ROOT, Vec::new());
    while let Some((number, _)) = root.next_node(last + 1)? {
        for chunk in root.chunks(number, 0..u64::MAX) {
            slots.push(Slot::new(number, chunk?.0));
            if slots.len() == BATCH_CHUNKS {
                read(std::mem::take(&mut slots))?;
            }
        }
        last = number;
    }
    read(slots)
}
