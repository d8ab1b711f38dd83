//! States in place whose id no capture has made: [undo states](crate::worker::undo) and [uploads](crate::uploads).

use std::path::Path;
use std::{fs, io};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::chunk::ChunkSink as _;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::sync_folder;
use hedgerow_volume::Error;
use hedgerow_volume::parts::{Part, Source};
use hedgerow_volume::state::{CHUNK, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::Slot;

use crate::disk::lacks_space;
use crate::error::StorageError;
use crate::folder::links;
use crate::in_place::states::BATCH_CHUNKS;
use crate::kept::pins::Pin;
use crate::kept::undo_list::{SPACE_FACTOR, UNKNOWN};
use crate::layout::{STATES, home};
use crate::progress::Phase;
use crate::state::ckpt;
use crate::storage::Storage;
use crate::uploads::in_place::{Name, space_of};
use crate::uploads::{SPACE_PERCENT, UploadError, put, require_space};

type Result<T, E = StorageError> = std::result::Result<T, E>;

impl Storage {
    /// Pins a state, also one that is still to come. True: no chunk of it has to be fetched.
    pub fn pin_given(&mut self, id: CheckpointId) -> Result<(Pin, bool)> {
        Ok((self.catalog.pins.add(id), self.in_place().kept_root(id)?.is_some()))
    }

    /// Whether another board can get this state only by a transfer on a bulk stream.
    pub fn needs_bulk_transfer(&mut self, id: CheckpointId) -> Result<bool> {
        Ok(self.in_place().kept_root(id)?.is_some())
    }

    /// Whether a state that arrives leaves the folder as it is. The folder belongs to the data that a takeover needs.
    pub(crate) fn keeps_beside(&mut self, id: CheckpointId) -> Result<bool> {
        Ok(id.is_given() && (self.site.is_live() || !self.in_place().kept_ids()?.is_empty()))
    }

    /// The free space that such a state needs, if the disk lacks it. It differs from the head in so many `chunks`.
    pub(crate) fn lacks_space_beside(&mut self, root: &Root, chunks: u64) -> Result<Option<u64>> {
        let is_tight = lacks_space(self.site.folder(), chunks * CHUNK * SPACE_FACTOR);
        let (mut next, mut needed) = (is_tight.then(Slot::default), 0);
        while let Some(from) = next {
            let lacking;
            (lacking, next) = self.volume()?.lacking_to_keep(root, from, BATCH_CHUNKS)?;
            needed += lacking.iter().map(|it| it.len as u64 * SPACE_FACTOR).sum::<u64>();
        }
        Ok(lacks_space(self.site.folder(), needed).then_some(needed))
    }

    /// Makes the volume of an upload the volume of this instance, with one rename. False if that is not possible.
    pub fn take_upload(&mut self, upload: &Path) -> Result<bool> {
        self.manifests.make()?;
        let (from, to) = (home(upload), home(self.site.folder()));
        if to.exists() || fs::rename(&from, &to).is_err() {
            return Ok(false);
        }
        sync_folder(&to).and_then(|()| sync_folder(&from)).map_err(Error::from)?;
        self.in_place().before_keep().and_then(|()| self.in_place().end_doubt()).map(|()| true)
    }

    /// Whether only the difference of an upload with this first part fits beside the files of the service.
    pub fn needs_direct_upload(&self, first: &Part) -> bool {
        let needed = space_of(first).saturating_mul(SPACE_PERCENT) / 100;
        self.site.is_live() && require_space(self.site.folder(), needed).is_err()
    }

    /// Keeps an upload as its difference to the head, which must be a state. No capture runs meanwhile, so a separate
    /// upload is better where it fits. `in_use` is the state that the node may still need.
    pub fn receive_directly(
        &mut self,
        id: CheckpointId,
        source: &mut dyn Source,
        in_use: Option<CheckpointId>,
    ) -> Result<(), UploadError> {
        let _meter = self.site.meter(Phase::Store);
        let volume = self.volume()?;
        let kept =
            volume.receive(source, false, |_| Ok(())).and_then(|it| volume.keep_as(ckpt(id), &it));
        match kept {
            Ok(()) => Ok(self.list_as_temporary(id, (UNKNOWN, Epoch(0), unix_now()), in_use)?),
            Err(Error::Damaged(_)) if links::is_served(&self.site.service) => {
                Err(UploadError::Changing)
            }
            Err(error @ Error::Damaged(_)) => {
                // The next attempt then gets the damaged chunks, too.
                self.in_place().doubt_head()?;
                Err(error.into())
            }
            Err(error) => {
                self.volume()?.collect()?;
                Err(error.into())
            }
        }
    }

    /// Keeps the upload `id`, whose parts `source` gives.
    pub fn receive_upload(
        &mut self,
        id: CheckpointId,
        source: &mut dyn Source,
    ) -> Result<(), UploadError> {
        let _meter = self.site.meter(Phase::Store);
        self.in_place().cancel_move()?;
        self.in_place().catch_up()?;
        let received = self.receive_parts(id, source);
        if matches!(received, Err(UploadError::Volume(Error::Damaged(_)))) {
            // The next attempt then gets the damaged chunks, too.
            self.in_place().check_index().and_then(|()| self.in_place().doubt_head())?;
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
        let (folds, disk, mut name) =
            (!self.site.is_live(), self.site.folder().to_owned(), Name::default());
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
        self.in_place().before_keep()?;
        let volume = self.volume()?;
        Ok(if folds {
            volume.fold_and_keep(&root, ckpt(id))
        } else {
            volume.keep_as(ckpt(id), &root)
        }?)
    }
}

impl Storage {
    /// Those of these chunks that the store lacks. Fails if they do not fit on the disk.
    pub fn lacking(
        &mut self,
        mut chunks: Vec<(ChunkId, u32)>,
    ) -> Result<Vec<(ChunkId, u32)>, UploadError> {
        let draft = self.manifests.store()?.begin(STATES)?;
        chunks.retain(|(id, _)| !draft.holds(id));
        drop(draft);
        require_space(
            self.site.folder(),
            chunks.iter().map(|(_, length)| u64::from(*length)).sum(),
        )?;
        Ok(chunks)
    }

    /// Stores an uploaded state. It must stay pinned until the node knows it.
    pub fn store_upload(
        &mut self,
        state: &SealedManifest,
        chunks: impl Iterator<Item = (ChunkId, Vec<u8>)>,
    ) -> Result<(), UploadError> {
        let _meter = self.site.meter(Phase::Store);
        Ok(put(self.manifests.store()?, state, chunks)?)
    }
}
