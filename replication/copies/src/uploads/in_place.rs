//! An upload of any size: a volume with one kept state, which travels [in parts](hedgerow_volume::parts).
//!
//! Its id comes from the hashes of those parts. The first part has a random *salt* in place of an id, so that equal data
//! gets a new id each time.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{ChunkId, CkptId};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::{sync_folder, write_durably};
use hedgerow_volume::Error;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::parts::{Kept, Part, Parts, Source};
use hedgerow_volume::scan::Scan;
use hedgerow_volume::volume::Volume;

use super::{
    InProgress, NewUpload, SPACE_PERCENT, UploadError, Uploads, id_of, random_id, require_space,
};
use crate::aside::{link_tree, walk};
use crate::folder::restore_options;
use crate::layout::{FOLDER, INDEX, LIMBO, SHARED, home};
use crate::site::suitable::can_hold_volume;
use crate::state::ckpt;

/// The file with the salt.
const SALT: &str = "salt";
/// This file says that the files of the upload have no other names. So a service may get them.
const UNSHARED: &str = "unshared";
/// The epoch of a salt. No state has it.
const SALT_EPOCH: u64 = u64::MAX;
/// What an entry takes beyond its content, on average.
const ENTRY_BYTES: u64 = 2560;
/// One byte of an index lists this much content.
const CONTENT_PER_INDEX_BYTE: u64 = 100;

/// Computes the id of an upload from its parts.
#[derive(Default)]
pub(crate) struct Name([u8; 32]);

impl Name {
    pub(crate) fn add(&mut self, part: &Part) {
        self.0 = ChunkId::of(&[self.0, ChunkId::of(&part.encode()).0].concat()).0;
    }

    pub(crate) fn id(&self) -> CheckpointId {
        id_of(self.0)
    }
}

/// Whether this first part is of such an upload.
pub fn comes_in_parts(first: &Part) -> bool {
    first.manifest.ckpt.epoch == SALT_EPOCH
}

/// The disk space of the state with this first part.
pub(crate) fn space_of(first: &Part) -> u64 {
    space_for(first.entries, first.bytes)
}

fn space_for(entries: u64, bytes: u64) -> u64 {
    let content = bytes.saturating_add(bytes / CONTENT_PER_INDEX_BYTE);
    content.saturating_add(entries.saturating_mul(ENTRY_BYTES))
}

/// An upload whose files the caller writes. Dropping it removes them.
pub struct NewImport {
    uploads: Uploads,
    instance: String,
    new: NewUpload,
    _mark: InProgress,
}

impl Uploads {
    /// Begins an upload of so many entries and bytes, if `reserve` bytes stay free. `in_use` is as for [`Uploads::begin`].
    pub fn begin_import(
        &self,
        instance: &str,
        (entries, bytes): (u64, u64),
        reserve: u64,
        in_use: Option<CheckpointId>,
    ) -> Result<NewImport, UploadError> {
        let new = self.make(instance, random_id(), in_use)?;
        // Only root can keep the owners of the files.
        if !(rustix::process::geteuid().is_root() && can_hold_volume(&self.0)) {
            return Err(UploadError::Unsuitable);
        }
        require_space(&self.0, space_for(entries, bytes).saturating_add(reserve))?;
        let begin = || {
            let top = Folder::open(new.path())?;
            let home = top.make_folders(home(Path::new("")), 0o700)?;
            home.create_folder(FOLDER, 0o755)?;
            home.set_mode(FOLDER, 0o755)?;
            InProgress::mark(new.path())
        };
        let _mark = begin().map_err(Error::from)?;
        Ok(NewImport { uploads: self.clone(), instance: instance.to_owned(), new, _mark })
    }
}

impl NewImport {
    /// The folder that becomes the state folder.
    pub fn folder(&self) -> PathBuf {
        home(self.new.path()).join(FOLDER)
    }

    /// Reads all files for the index, and returns the id of the upload. The files must be durable.
    pub fn finish(self) -> Result<CheckpointId, Error> {
        let volume = create(self.new.path())?;
        write_durably(&self.new.path().join(UNSHARED), &[])?;
        self.uploads.finish(&self.instance, self.new, volume)
    }
}

impl Uploads {
    /// Stores the state of `source`, and returns its id. `store` is the folder of the instance's store, and `in_use` is
    /// as for [`Uploads::begin`].
    pub fn receive(
        &self,
        (instance, store): (&str, &Path),
        source: &mut dyn Source,
        in_use: Option<CheckpointId>,
    ) -> Result<CheckpointId, UploadError> {
        let new = self.make(instance, random_id(), in_use)?;
        let _mark = InProgress::mark(new.path()).map_err(Error::from)?;
        // An instance without a volume takes this one. Any other one needs a copy of what differs.
        let percent = if home(store).exists() { SPACE_PERCENT } else { 100 };
        let mut volume = create(new.path())?;
        let root = volume.receive(source, true, |part| match part.index {
            0 => require_space(&self.0, space_of(part).saturating_mul(percent) / 100)
                .map_err(|it| Error::invalid(it.to_string())),
            _ => Ok(()),
        })?;
        volume.fold(&root, &[])?;
        write_durably(&new.path().join(UNSHARED), &[]).map_err(Error::from)?;
        Ok(self.finish(instance, new, volume)?)
    }

    /// Makes an upload of hard links to the files in `from`, which take `bytes`. It outlasts their removal. None: the
    /// links cannot be made, as for another disk. If a copy does not fit, the service gets these files, and `entry` goes.
    pub(crate) fn link(
        &self,
        instance: &str,
        (entry, from, bytes): (&str, &Folder, u64),
        in_use: Option<CheckpointId>,
    ) -> Result<Option<CheckpointId>, UploadError> {
        let new = self.make(instance, random_id(), in_use)?;
        // The service gets a copy. That and the upload each have an index.
        let needed = bytes + 2 * bytes / CONTENT_PER_INDEX_BYTE;
        let no_space = require_space(&self.0, needed + self.bytes_of_service(instance)).err();
        let moves = no_space.is_some();
        if let Some(error) = no_space.filter(|_| walk::has_outside_links(from)) {
            return Err(UploadError::Shared(Box::new(error)));
        }
        let path = home(new.path());
        let into = fs::create_dir(&path).and_then(|()| Folder::open(&path)).map_err(Error::from)?;
        if link_tree(from, &into, FOLDER).is_err() {
            return Ok(None);
        }
        if moves {
            write_durably(&path.join(SHARED), entry.as_bytes()).map_err(Error::from)?;
        }
        let volume = create(new.path())?;
        Ok(Some(self.finish(instance, new, volume)?))
    }

    /// Keeps the head. The last step gives the folder the name under which the upload is found.
    fn finish(
        &self,
        instance: &str,
        mut new: NewUpload,
        mut volume: Volume,
    ) -> Result<CheckpointId, Error> {
        let salt = CkptId { epoch: SALT_EPOCH, seq: random_id().seq };
        let (mut parts, mut name) = (Parts::new(volume.head(), salt, b"")?, Name::default());
        loop {
            let (part, _) = parts.next_part()?;
            name.add(&part);
            if part.is_last {
                break;
            }
        }
        volume.set_time(unix_now());
        volume.keep(ckpt(name.id()))?;
        drop(volume);
        write_durably(&new.path().join(SALT), &salt.seq.to_le_bytes())?;
        let path = self.path(instance, name.id());
        fs::rename(new.path(), &path)?;
        new.0 = None;
        sync_folder(&path)?;
        Ok(name.id())
    }

    pub(super) fn is_in_place(&self, instance: &str, id: CheckpointId) -> bool {
        self.path(instance, id).join(SALT).exists()
    }

    /// The folder of an upload whose volume the instance may take.
    pub fn movable(&self, instance: &str, id: CheckpointId) -> Option<PathBuf> {
        Some(self.path(instance, id))
            .filter(|it| it.join(UNSHARED).exists() || home(it).join(SHARED).exists())
    }

    /// None: there is no such upload with a volume.
    pub fn open_parts(
        &self,
        instance: &str,
        id: CheckpointId,
    ) -> Result<Option<Box<dyn Source + Send>>, Error> {
        let path = self.path(instance, id);
        if !home(&path).exists() {
            return Ok(None);
        }
        let (index, files) = disks(&path)?;
        let (volume, salt) = (Volume::open_to_read(index, files)?, fs::read(path.join(SALT))?);
        let (root, salt) = volume
            .kept()
            .get(&ckpt(id))
            .cloned()
            .zip(salt.first_chunk())
            .ok_or_else(|| Error::damaged("an upload is incomplete"))?;
        let parts =
            Parts::new(&root, CkptId { epoch: SALT_EPOCH, seq: u64::from_le_bytes(*salt) }, b"")?;
        Ok(Some(Box::new(Kept::new(parts, move |slot| volume.read(&root, slot)))))
    }
}

impl NewUpload {
    fn path(&self) -> &Path {
        self.0.as_deref().expect("only a complete upload has no path")
    }
}

/// A new volume, whose head is what its folder holds.
fn create(upload: &Path) -> Result<Volume, Error> {
    for name in [FOLDER, LIMBO, INDEX] {
        DirBuilder::new().recursive(true).mode(0o700).create(home(upload).join(name))?;
    }
    let (index, files) = disks(upload)?;
    let mut volume = Volume::open(index, files)?;
    volume.rescan(&Scan::default()).map(|_| volume)
}

fn disks(upload: &Path) -> Result<(Arc<OsVfs>, Arc<OsFs>), Error> {
    let path = home(upload);
    let files = OsFs::open(&path.join(FOLDER), &path.join(LIMBO), restore_options())?;
    Ok((Arc::new(OsVfs::new(path.join(INDEX))?), Arc::new(files)))
}
