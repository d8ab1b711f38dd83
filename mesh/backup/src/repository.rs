//! The folder with all backups: its creation, its key, and its small files.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::check::{Affected, Fault, FaultKind};
use crate::error::if_intact;
use crate::inventory::Inventory;
use crate::key::{BlobId, KeyFiles, MasterKey, NAME_DIGITS, random_name};
use crate::marker::Marker;
use crate::pack::{DATA, decompress};
use crate::record::short;
use crate::{Backup, Error, Result, folder};

pub(crate) const KEYS: &str = "keys";
pub(crate) const BACKUPS: &str = "backups";
/// The longest JSON in the file of a backup or an inventory.
const DOCUMENT_BYTES_MAX: usize = 32 << 20;
/// The entries that operating systems create on an empty disk.
const FILE_SYSTEM_ENTRIES: [&str; 3] = ["lost+found", "System Volume Information", "$RECYCLE.BIN"];

/// A folder with backups, and its key. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Repository(Arc<(PathBuf, MasterKey)>);

/// The backups of a repository.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The backups that can be read, oldest first.
    pub backups: Vec<Backup>,
    /// The backup files that are damaged or missing.
    pub faults: Vec<Fault>,
}

impl Repository {
    /// Whether a repository has been created in this folder.
    pub fn exists(path: &Path) -> bool {
        path.join(KEYS).is_dir() || (path.join(BACKUPS).is_dir() && path.join(DATA).is_dir())
    }

    /// Fails unless [`Repository::create`] can use this folder: it is empty, or only its last part is missing.
    pub fn check_new(path: &Path) -> Result<()> {
        let path = std::path::absolute(path).map_err(Error::io("find", path))?;
        if !path.parent().is_none_or(Path::is_dir) {
            return Err(Error::NoParent(path));
        }
        let is_empty =
            folder::names(&path)?.iter().all(|name| FILE_SYSTEM_ENTRIES.contains(&&**name));
        if is_empty || Self::exists(&path) { Ok(()) } else { Err(Error::NotEmpty(path)) }
    }

    /// Creates a repository, or opens the one that is there.
    pub fn create(path: &Path, passphrase: &str) -> Result<Self> {
        if Self::exists(path) {
            return Self::open(path, passphrase);
        }
        Self::check_new(path)?;
        let path = std::path::absolute(path).map_err(Error::io("find", path))?;
        let (key, draft) = (MasterKey::random(), path.join(format!(".{}", random_name())));
        folder::create(&path)?;
        folder::create(&draft)?;
        // If two processes create the repository at once, only one rename succeeds: a rename never replaces a folder
        // that has files.
        let stored = key.store(&draft, passphrase).and_then(|_| {
            fs::rename(&draft, path.join(KEYS)).map_err(Error::io("create", &path.join(KEYS)))
        });
        if let Err(error) = stored {
            let _ = fs::remove_dir_all(&draft);
            return if Self::exists(&path) { Self::open(&path, passphrase) } else { Err(error) };
        }
        folder::sync(&path)?;
        Ok(Self(Arc::new((path, key))))
    }

    /// Opens a repository, and writes nothing. The key derivation briefly needs 64 MiB of memory.
    pub fn open(path: &Path, passphrase: &str) -> Result<Self> {
        let path = std::path::absolute(path).map_err(Error::io("find", path))?;
        if !Self::exists(&path) {
            return Err(Error::NoRepository(path));
        }
        let keys = path.join(KEYS);
        let key = KeyFiles::read(&keys)?.unlock(&keys, passphrase)?;
        Ok(Self(Arc::new((path, key))))
    }

    /// Replaces the passphrase. After an interruption, the old passphrase or both passphrases work.
    pub fn change_passphrase(&self, passphrase: &str) -> Result<()> {
        let keys = self.path().join(KEYS);
        let old = folder::names(&keys)?;
        self.key().store(&keys, passphrase)?;
        old.iter().try_for_each(|name| folder::remove(&keys.join(name)).map(drop))?;
        folder::sync(&keys)
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        &self.0.0
    }

    /// Reads the files of all backups.
    pub fn list(&self) -> Result<Listing> {
        let mut known = Inventory::read(self)?.backups;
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
        for id in self.backup_ids()? {
            let services = known.remove(&id);
            match self.read_document::<Backup>(&format!("{BACKUPS}/{id}")) {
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
        &self.0.1
    }

    pub(crate) fn blob_id_of(&self, content: &[u8]) -> BlobId {
        self.key().blob_id(blake3::hash(content).as_bytes())
    }

    pub(crate) fn backup_ids(&self) -> Result<Vec<String>> {
        folder::hex_names(&self.path().join(BACKUPS), NAME_DIGITS)
    }

    /// The folders of the pack sets that exist.
    pub(crate) fn pack_set_folders(&self) -> Result<Vec<String>> {
        folder::hex_names(&self.path().join(DATA), NAME_DIGITS)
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
        let mut new = marker.new_file()?;
        new.write(&bytes)?;
        new.finish(&path).map(|()| bytes.len() as u64)
    }

    pub(crate) fn read_document<T: DeserializeOwned>(&self, file: &str) -> Result<T> {
        self.read_document_at(file, self.path().join(file))
    }

    /// Reads `path` as the document whose path in the repository is `file`.
    pub(crate) fn read_document_at<T: DeserializeOwned>(
        &self,
        file: &str,
        path: PathBuf,
    ) -> Result<T> {
        let mut bytes = folder::read(&path, DOCUMENT_BYTES_MAX)?;
        let packed = self.key().of_file(file).open(0, &[], &mut bytes);
        let json = packed.and_then(|it| decompress(it, DOCUMENT_BYTES_MAX));
        json.and_then(|it| serde_json::from_slice(&it).ok()).ok_or(Error::Damaged(path))
    }

    /// None if the file is damaged or missing.
    pub(crate) fn intact_document<T: DeserializeOwned>(&self, file: &str) -> Result<Option<T>> {
        if_intact(self.read_document(file))
    }
}
