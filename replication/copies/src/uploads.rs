//! States that an operator uploads to the mesh. They are kept until the board that needs them has fetched them.
//!
//! An upload is a store of its own with one state, in the folder `INSTANCE~NUMBER`. The node does not know the upload.
//! Its id comes from [`CheckpointId::given`], with a number from the hash of its manifest. So the id in a placement
//! table row identifies the content. A large upload is a [volume](in_place) instead.

pub mod in_place;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::chunk::{ChunkSink as _, ChunkSource};
use hedgerow_replication::manifest::{Manifest, ManifestError};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{ChunkId, CkptId, SealedManifest, Store, StoreConfig};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::files::sync_folder;
use rustix::fs::{FlockOperation, flock, statvfs};

use super::aside::walk;
use crate::disk::{Space, lacks_space};
use crate::error::StorageError;
use crate::kept::undo_list::UndoList;
use crate::layout::{STATES, store_root};
use crate::state::{ckpt, to_checkpoint_id};

/// The folder in the data folder. Its name hides it from services.
const FOLDER: &str = ".hedgerow-uploads";
/// An upload that no row names is removed after this time.
const KEPT_FOR: Duration = Duration::from_secs(6 * 3600);
/// The free space that a state needs, in percent of its files. It is on the disk twice: in the store of its service, and
/// first as an upload, then as files. The rest is for manifests and indexes.
pub(crate) const SPACE_PERCENT: u64 = 210;
/// A stored upload stays only if the disk has this much free space beside that for the files, bytes.
const RESERVE_BYTES: u64 = 128 << 20;

/// Why an uploaded state is not stored.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("the name of the snapshot does not fit its content")]
    Misnamed,
    #[error(
        "the data needs {needed_mb} MB of free disk space, and the disk has {free_mb} MB: free more space"
    )]
    NoSpace { needed_mb: u64, free_mb: u64 },
    #[error(
        "{0}. It cannot be moved instead while its files have other hard links, as in its older snapshots. `hedgerow prune SERVICE --states --board BOARD` shows how to export those, and asks before it removes them"
    )]
    Shared(Box<Self>),
    #[error(
        "the disk has space only for what differs, and the service keeps changing its files: stop it, and try again"
    )]
    Changing,
    #[error("a large import needs an agent that runs as root, on a file system such as ext4")]
    Unsuitable,
    #[error("{}: {source}; check the disk", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Volume(#[from] hedgerow_volume::Error),
}

/// The uploads of one board. All methods block.
#[derive(Clone, Debug)]
pub struct Uploads(PathBuf);

/// The folder of an upload that is not complete. Dropping it removes the folder.
#[derive(Debug)]
pub struct NewUpload(Option<PathBuf>);

/// While this exists, an upload is not old, however long it takes.
#[derive(Debug)]
struct InProgress(#[expect(dead_code, reason = "it holds the lock")] fs::File);

/// A complete upload.
#[derive(Debug)]
pub struct Opened {
    pub(crate) store: Store,
    pub manifest: SealedManifest,
}

impl Opened {
    pub fn chunks(&self) -> impl ChunkSource {
        self.store.chunks(STATES)
    }
}

/// An upload on the disk.
#[derive(Debug)]
pub struct Upload {
    pub instance: String,
    pub id: CheckpointId,
    /// Whether the order that uses this upload is overdue.
    pub is_old: bool,
}

/// The same files with a new upload id.
pub fn with_upload_id(state: &SealedManifest) -> Result<SealedManifest, ManifestError> {
    let mut upload = Manifest::clone(state);
    // Each upload has a unique id, so the table shows whether this upload was used.
    upload.ancestor = Some(hedgerow_replication::ManifestHash(*hedgerow_sys::random_seed()));
    upload.ckpt = name_of(&upload)?;
    upload.seal()
}

fn name_of(state: &Manifest) -> Result<CkptId, ManifestError> {
    let mut nameless = state.clone();
    nameless.ckpt = CkptId::default();
    Ok(ckpt(id_of(nameless.seal()?.hash().0)))
}

/// A new id that says nothing about the content.
pub fn random_id() -> CheckpointId {
    id_of(*hedgerow_sys::random_seed())
}

fn id_of(hash: [u8; 32]) -> CheckpointId {
    let number = u64::from_le_bytes(std::array::from_fn(|index| hash[index]));
    CheckpointId::given((number >> 1).max(1))
}

/// Checks that the id matches the content (rule `given-state-or-no-start`).
pub fn check_name(state: &SealedManifest, id: CheckpointId) -> Result<(), UploadError> {
    let fits = state.ckpt == ckpt(id) && name_of(state) == Ok(ckpt(id));
    fits.then_some(()).ok_or(UploadError::Misnamed)
}

impl Uploads {
    pub fn at(home: &Path) -> Self {
        Self(home.join(FOLDER))
    }

    /// The uploads on the disk of this instance.
    pub fn of(home: &Path, instance: &str) -> Self {
        Self::at(&hedgerow_sys::places::data_folder_of(home, instance))
    }

    /// Makes the folder for a state. Earlier uploads for this instance are removed, except for `in_use`, to which its
    /// row refers.
    pub fn begin(
        &self,
        instance: &str,
        state: &SealedManifest,
        in_use: Option<CheckpointId>,
    ) -> Result<NewUpload, UploadError> {
        let id = to_checkpoint_id(state.ckpt);
        check_name(state, id)?;
        let new = self.make(instance, id, in_use)?;
        require_space(&self.0, self.space_needed(instance, state)).map(|()| new)
    }

    fn make(
        &self,
        instance: &str,
        id: CheckpointId,
        in_use: Option<CheckpointId>,
    ) -> Result<NewUpload, UploadError> {
        let earlier = self.list().into_iter().filter(|it| it.instance == instance);
        // Its writer would continue with a part of the files.
        let is_idle = |it: &Upload| InProgress::mark(&self.path(instance, it.id)).is_ok();
        earlier.filter(|it| Some(it.id) != in_use && is_idle(it)).for_each(|it| self.remove(&it));
        let path = self.path(instance, id);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        let made = made.and_then(|()| sync_folder(&self.0)).and_then(|()| sync_folder(&path));
        let new = NewUpload(Some(path.clone()));
        made.map_err(|source| UploadError::Io { path, source })?;
        Ok(new)
    }

    /// The uploads of the other shards of the service still need space for their second copies.
    fn space_needed(&self, instance: &str, state: &SealedManifest) -> u64 {
        Space::of(state).bytes * SPACE_PERCENT / 100 + self.bytes_of_service(instance)
    }

    /// Frees the space for the files of a state that is in the store of its instance. Otherwise the upload stays until the
    /// service runs, so that another board can still get it.
    pub fn remove_if_space_is_low(&self, instance: &str, id: CheckpointId) {
        let bytes = match self.open(instance, id) {
            Ok(Some(opened)) => Space::of(&opened.manifest).bytes,
            _ if self.is_in_place(instance, id) => 0,
            _ => return,
        };
        let others = self.bytes_of_service(instance) * SPACE_PERCENT / 100;
        if lacks_space(&self.0, bytes + others + RESERVE_BYTES) {
            drop(NewUpload(Some(self.path(instance, id))));
        }
    }

    /// The size of the uploads for all instances of the service of this one.
    fn bytes_of_service(&self, instance: &str) -> u64 {
        let service = |name: &str| {
            Instance::further(name).map_or_else(|| name.to_owned(), |it| it.service.to_string())
        };
        let Ok(all) = Folder::open(&self.0) else { return 0 };
        let own = self.list().into_iter().filter(|it| service(&it.instance) == service(instance));
        own.map(|it| walk::bytes(&all, Path::new(&folder_name(&it.instance, it.id)))).sum()
    }

    /// None: there is no such upload with a manifest.
    pub fn open(&self, instance: &str, id: CheckpointId) -> Result<Option<Opened>, UploadError> {
        let path = self.path(instance, id);
        if !path.exists() || self.is_in_place(instance, id) {
            return Ok(None);
        }
        let store = Store::open_to_read(&path)?;
        Ok(Some(Opened { manifest: store.manifest(STATES, ckpt(id))?, store }))
    }

    pub fn list(&self) -> Vec<Upload> {
        let found = fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let (instance, number) = name.split_once('~')?;
            // The clock may have been set back.
            let age = entry.metadata().ok()?.modified().ok()?.elapsed();
            let is_old = age.unwrap_or_else(|ahead| ahead.duration()) > KEPT_FOR
                && InProgress::mark(&entry.path()).is_ok();
            let id = CheckpointId::given(number.parse().ok()?);
            Some(Upload { instance: instance.to_owned(), id, is_old })
        });
        found.collect()
    }

    /// The folders of the uploads for an instance.
    pub(crate) fn folders_of(&self, instance: &str) -> Vec<PathBuf> {
        let own = self.list().into_iter().filter(|it| it.instance == instance);
        own.map(|it| self.path(instance, it.id)).collect()
    }

    pub fn remove(&self, upload: &Upload) {
        drop(NewUpload(Some(self.path(&upload.instance, upload.id))));
    }

    fn path(&self, instance: &str, id: CheckpointId) -> PathBuf {
        self.0.join(folder_name(instance, id))
    }
}

impl InProgress {
    /// Fails if the upload has this mark already.
    fn mark(upload: &Path) -> io::Result<Self> {
        let folder = fs::File::open(upload)?;
        flock(&folder, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self(folder))
    }
}

impl NewUpload {
    /// Makes the state durable, if `chunks` has all of it.
    pub fn store(
        mut self,
        state: &SealedManifest,
        chunks: impl Iterator<Item = (ChunkId, Vec<u8>)>,
    ) -> Result<(), UploadError> {
        let path = self.0.clone().unwrap_or_default();
        let disk = OsVfs::new(&path).map_err(|source| UploadError::Io { path, source })?;
        put(&mut Store::open(Arc::new(disk), StoreConfig::default())?, state, chunks)?;
        self.0 = None;
        Ok(())
    }
}

impl Drop for NewUpload {
    fn drop(&mut self) {
        let remove = |path: &PathBuf| {
            Folder::open(path.parent().unwrap_or(path))?
                .remove_tree(path.file_name().ok_or(io::ErrorKind::InvalidInput)?)
        };
        if let Some(Err(error)) = self.0.as_ref().map(remove)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "an upload cannot be removed");
        }
    }
}

fn folder_name(instance: &str, id: CheckpointId) -> String {
    format!("{instance}~{}", id.seq)
}

pub(crate) fn require_space(folder: &Path, bytes: u64) -> Result<(), UploadError> {
    let free = statvfs(folder).map_or(u64::MAX, |disk| disk.f_bavail * disk.f_frsize);
    let (needed_mb, free_mb) = (bytes.div_ceil(1_000_000), free / 1_000_000);
    (free >= bytes).then_some(()).ok_or(UploadError::NoSpace { needed_mb, free_mb })
}

pub(crate) fn put(
    store: &mut Store,
    state: &SealedManifest,
    mut chunks: impl Iterator<Item = (ChunkId, Vec<u8>)>,
) -> Result<(), StoreError> {
    let mut draft = store.begin(STATES)?;
    chunks.try_for_each(|(id, bytes)| draft.put(id, &bytes))?;
    draft.commit(state).map(drop)
}

/// Opens an undo state without the store's thread, which may be waiting for these very chunks. None: the store in this
/// folder has no such undo state, or has it in place. Blocks.
pub fn open_undo_state(store: &Path, id: CheckpointId) -> Result<Option<Opened>, StoreError> {
    if UndoList::read(store).find(id).is_none() {
        return Ok(None);
    }
    let root = store_root(store);
    let (has_roots, store) = (root != store, Store::open_to_read(&root)?);
    if has_roots && store.states(STATES).iter().all(|it| it.ckpt != ckpt(id)) {
        return Ok(None);
    }
    Ok(Some(Opened { manifest: store.manifest(STATES, ckpt(id))?, store }))
}

#[cfg(test)]
mod tests {
    use hedgerow_replication::Layer;
    use hedgerow_replication::chunk::MemChunks;
    use hedgerow_replication::manifest::{ManifestBuilder, Meta};
    use hedgerow_replication::path::RelPath;

    use super::*;

    #[test]
    fn an_upload_is_not_old_while_it_is_written() {
        let home = hedgerow_testkit::temp_dir();
        let uploads = Uploads::at(home.path());
        let import = match uploads.begin_import("web", (0, 0), 0, None) {
            Err(UploadError::Unsuitable) => return hedgerow_testkit::skip("an import needs root"),
            import => import.unwrap(),
        };
        let is_old_later = || {
            let folder = fs::File::open(uploads.path("web", uploads.list()[0].id)).unwrap();
            folder.set_modified(std::time::SystemTime::now() - 2 * KEPT_FOR).unwrap();
            uploads.list()[0].is_old
        };
        assert!(!is_old_later());
        import.finish().unwrap();
        hedgerow_testkit::until("no child process has the lock", is_old_later);
    }

    #[test]
    fn only_a_whole_state_that_fits_its_name_is_kept() {
        let home = hedgerow_testkit::temp_dir();
        let uploads = Uploads::at(home.path());
        let mut state = ManifestBuilder::new(CkptId::default(), Layer::Instance, 4096);
        let path = RelPath::new("file").unwrap();
        state.file(path, Meta::default(), b"text", &mut MemChunks::default()).unwrap();
        let state = with_upload_id(&state.seal().unwrap()).unwrap();

        let mut forged = Manifest::clone(&state);
        forged.root.mode = 0o777;
        let refused = uploads.begin("web", &forged.seal().unwrap(), None);
        assert!(matches!(refused, Err(UploadError::Misnamed)));

        let cut_off = uploads.begin("web", &state, None).unwrap().store(&state, [].into_iter());
        assert!(cut_off.is_err() && uploads.list().is_empty());

        let chunks = [(ChunkId::of(b"text"), b"text".to_vec())].into_iter();
        uploads.begin("web", &state, None).unwrap().store(&state, chunks).unwrap();
        let opened = uploads.open("web", to_checkpoint_id(state.ckpt)).unwrap().unwrap();
        assert_eq!(opened.manifest.hash(), state.hash());

        let twice = uploads.space_needed("other", &state);
        assert!((2 * 4096..3 * 4096).contains(&twice), "the file takes one block: {twice}");
        assert!(uploads.space_needed("web.1", &state) > twice, "the first shard needs space, too");
        let refusal = require_space(home.path(), 10_u64.pow(18)).unwrap_err().to_string();
        assert!(refusal.contains("needs 1000000000000 MB"), "{refusal}");
    }
}
