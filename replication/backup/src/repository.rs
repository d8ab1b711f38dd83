//! The folder with all backups: its creation, its key, and its small files.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cache::{Cache, stamp};
use crate::check::{Affected, Fault, FaultKind};
use crate::inventory::Inventory;
use crate::key::{BlobId, KEYS, KeyFiles, MasterKey, random_name};
use crate::marker::Marker;
use crate::pack::{DATA, decompress};
use crate::record::short;
use crate::store::{Entry, READS_AT_ONCE, in_parallel};
use crate::{Backup, Error, Result, Target};

pub(crate) const BACKUPS: &str = "backups";
/// The longest JSON in the file of a backup or an inventory.
const DOCUMENT_BYTES_MAX: usize = 32 << 20;
/// Only files below this size are read at once.
const SMALL_DOCUMENT_BYTES_MAX: usize = DOCUMENT_BYTES_MAX / READS_AT_ONCE;
/// The entries that operating systems, Synology and QNAP create on an empty disk or share.
const FILE_SYSTEM_ENTRIES: [&str; 10] = [
    "lost+found",
    "System Volume Information",
    "$RECYCLE.BIN",
    "Thumbs.db",
    "desktop.ini",
    "#recycle",
    "#snapshot",
    "@eaDir",
    "@Recycle",
    "@Recently-Snapshot",
];

/// A folder with backups, and its key. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Repository {
    target: Target,
    key: Arc<MasterKey>,
    /// Whether a key file was damaged or missing when the repository was opened.
    pub(crate) keys_need_repair: bool,
}

/// The backups of a repository.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The backups that can be read, oldest first.
    pub backups: Vec<Backup>,
    /// The backup files that are damaged or missing.
    pub faults: Vec<Fault>,
}

impl Target {
    /// Whether a repository has been created here.
    pub fn has_repository(&self) -> Result<bool> {
        if self.is_folder() {
            return Ok(Repository::exists(self.path()));
        }
        let names = self.names("")?;
        let has = |name| names.iter().any(|it| it == name);
        Ok(has(KEYS) || has(BACKUPS) && has(DATA))
    }

    /// Fails unless [`Target::create`] can use this place: it is empty, or only its last part is missing.
    pub fn check_new(&self) -> Result<()> {
        if self.is_folder() && !self.path().parent().is_none_or(Path::is_dir) {
            return Err(Error::NoParent(self.path().into()));
        }
        let is_empty = self.names("")?.iter().all(|name| FILE_SYSTEM_ENTRIES.contains(&&**name));
        if is_empty || self.has_repository()? {
            Ok(())
        } else {
            Err(Error::NotEmpty(self.path().into()))
        }
    }

    /// Creates a repository, or opens the one that is here.
    pub fn create(&self, passphrase: &str) -> Result<Repository> {
        if self.has_repository()? {
            return self.open(passphrase);
        }
        self.check_new()?;
        self.store.create_folder("").map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::NoParent(self.path().into()),
            _ => Error::io("create", self.path())(error),
        })?;
        let (key, draft) = (MasterKey::random(), format!(".{}", random_name()));
        // If two processes create the repository at once, only one rename succeeds.
        let stored = key.store(self, &draft, passphrase).and_then(|()| {
            self.store
                .rename_folder(&draft, KEYS)
                .map_err(Error::io("create", &self.path().join(KEYS)))
        });
        if let Err(error) = stored {
            for name in self.names(&draft).unwrap_or_default() {
                let _ = self.remove(&format!("{draft}/{name}"));
            }
            let _ = self.store.remove_folder(&draft);
            // On S3, the other process may withdraw its key, too.
            return if self.is_folder() && self.has_repository()? {
                self.open(passphrase)
            } else {
                Err(error)
            };
        }
        self.sync("")?;
        Ok(Repository::new(self.clone(), key, false))
    }

    /// Opens a repository, and writes nothing. The key derivation briefly needs 64 MiB of memory.
    pub fn open(&self, passphrase: &str) -> Result<Repository> {
        let files = KeyFiles::read(self);
        if !files.as_ref().is_ok_and(KeyFiles::has_key) && !self.has_repository()? {
            return Err(Error::NoRepository(self.path().into()));
        }
        let files = files?;
        let key = files.unlock(&self.path().join(KEYS), passphrase)?;
        Ok(Repository::new(self.clone(), key, files.needs_repair()))
    }
}

impl Repository {
    pub(crate) fn new(target: Target, key: MasterKey, keys_need_repair: bool) -> Self {
        Self { target, key: Arc::new(key), keys_need_repair }
    }

    /// Whether a repository has been created in this folder.
    pub fn exists(path: &Path) -> bool {
        path.join(KEYS).is_dir() || (path.join(BACKUPS).is_dir() && path.join(DATA).is_dir())
    }

    /// [`Target::check_new`] for a folder.
    pub fn check_new(path: &Path) -> Result<()> {
        Target::folder(path).check_new()
    }

    /// [`Target::create`] for a folder.
    pub fn create(path: &Path, passphrase: &str) -> Result<Self> {
        Target::folder(path).create(passphrase)
    }

    /// [`Target::open`] for a folder.
    pub fn open(path: &Path, passphrase: &str) -> Result<Self> {
        Target::folder(path).open(passphrase)
    }

    /// Replaces the passphrase. After an interruption, the old passphrase or both passphrases work.
    pub fn change_passphrase(&self, passphrase: &str) -> Result<()> {
        let (target, old) = (self.target(), self.target().names(KEYS)?);
        self.key().store(target, KEYS, passphrase)?;
        let mut old = old.iter().filter(|name| !FILE_SYSTEM_ENTRIES.contains(&name.as_str()));
        old.try_for_each(|name| target.remove(&format!("{KEYS}/{name}")))?;
        target.sync(KEYS)
    }

    /// The folder, or the address of another target.
    pub fn path(&self) -> &Path {
        self.target().path()
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The same repository, with all reads from the server.
    pub(crate) fn without_cache(&self) -> Self {
        let mut repository = self.clone();
        repository.target.cache = Cache::default();
        repository
    }

    /// Reads the files of all backups.
    pub fn list(&self) -> Result<Listing> {
        self.list_with(&Inventory::read(self)?)
    }

    /// As [`Self::list`], with an inventory that has just been read.
    pub(crate) fn list_with(&self, inventory: &Inventory) -> Result<Listing> {
        let mut known = inventory.backups.clone();
        let mut listing = Listing::default();
        let mut fault = |id: &str, kind, services: Option<Vec<String>>| {
            let affected =
                Affected { backup: short(id).to_owned(), services: services.unwrap_or_default() };
            listing.faults.push(Fault {
                file: format!("{BACKUPS}/{id}"),
                kind,
                affected: vec![affected],
            });
        };
        let files = self.target().own_entries(BACKUPS)?;
        for (id, read) in self.read_documents::<Backup>(BACKUPS, &files) {
            let services = known.remove(&id);
            match read {
                Ok(backup) => listing.backups.push(Backup { id, ..backup }),
                Err(Error::Damaged(_)) => fault(&id, FaultKind::Damaged, services),
                // A prune has just removed this backup.
                Err(Error::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if !known.is_empty() {
            // A prune takes a backup out of the inventory before it removes the file.
            let still_listed = Inventory::read(self)?.backups;
            for (id, services) in known.into_iter().filter(|(id, _)| still_listed.contains_key(id))
            {
                fault(&id, FaultKind::Missing, Some(services));
            }
        }
        listing.backups.sort_by(|a, b| (a.number, a.time, &a.id).cmp(&(b.number, b.time, &b.id)));
        Ok(listing)
    }

    /// Keeps prunes from deleting until the result is dropped. On a disk that cannot be written, it does nothing.
    #[must_use]
    pub fn hold(&self) -> impl Send + use<> {
        Marker::set(self).ok()
    }

    pub(crate) fn key(&self) -> &MasterKey {
        &self.key
    }

    pub(crate) fn blob_id_of(&self, content: &[u8]) -> BlobId {
        self.key().blob_id(blake3::hash(content).as_bytes())
    }

    pub(crate) fn backup_ids(&self) -> Result<Vec<String>> {
        self.target().own_names(BACKUPS)
    }

    /// The folders of the pack sets that exist.
    pub(crate) fn pack_set_folders(&self) -> Result<Vec<String>> {
        self.target().own_names(DATA)
    }

    /// Writes compressed and encrypted JSON into a new file, and returns its size.
    pub(crate) fn write_document(
        &self,
        marker: &Marker,
        file: &str,
        value: &impl Serialize,
    ) -> Result<u64> {
        let json = serde_json::to_vec(value).expect("all keys are texts");
        if json.len() > DOCUMENT_BYTES_MAX {
            return Err(Error::TooLarge("its list of files has more than 32 MiB"));
        }
        let path = self.path().join(file);
        let mut bytes = zstd::bulk::compress(&json, 3).map_err(Error::io("compress", &path))?;
        self.key().of_file(file).seal(0, &[], &mut bytes);
        let size = bytes.len() as u64;
        self.target().write(&marker.draft(), file, bytes).map(|()| size)
    }

    /// The name and the content of each listed file of a folder.
    pub(crate) fn read_documents<T: DeserializeOwned + Send>(
        &self,
        folder: &str,
        files: &[Entry],
    ) -> impl Iterator<Item = (String, Result<T>)> {
        let is_small = |it: &Entry| it.bytes.is_some_and(|it| it < SMALL_DOCUMENT_BYTES_MAX as u64);
        let at_once = if files.iter().all(is_small) { READS_AT_ONCE } else { 1 };
        let read = move |entry: &Entry| {
            let file = format!("{folder}/{}", entry.name);
            let read = self.target().cache.read_through(
                (&file, &stamp(entry.bytes, entry.modified)),
                || self.target().read(&file, 0, DOCUMENT_BYTES_MAX / at_once),
                |bytes| self.open_document(&file, bytes),
            );
            let damaged = || Error::Damaged(self.path().join(&file));
            (entry.name.clone(), read.and_then(|it| it.ok_or_else(damaged)))
        };
        files.chunks(at_once).flat_map(move |files| in_parallel(files, read))
    }

    /// Reads `name` in `target` as the document whose path in the repository is `file`.
    pub(crate) fn read_document_at<T: DeserializeOwned>(
        &self,
        file: &str,
        (target, name): (&Target, &str),
    ) -> Result<T> {
        // A longer file fails its integrity check.
        let bytes = target.read(name, 0, DOCUMENT_BYTES_MAX)?;
        self.open_document(file, bytes).ok_or_else(|| Error::Damaged(target.path().join(name)))
    }

    fn open_document<T: DeserializeOwned>(&self, file: &str, mut bytes: Vec<u8>) -> Option<T> {
        let packed = self.key().of_file(file).open(0, &[], &mut bytes)?;
        serde_json::from_slice(&decompress(packed, DOCUMENT_BYTES_MAX)?).ok()
    }
}
