//! The state of a hosted service: a flat folder of named blobs, replaced as a whole.
//!
//! A checkpoint is written beside the folder, synced, and then put in its place. So the folder always holds
//! exactly one checkpoint, even after a crash. A blob that did not change keeps its file,
//! which is then neither written nor read again.
//!
//! A state may come from another board, so only plain files in it are read.
//!
//! Tests can use states in memory. The same rules hold for them.

#![cfg_attr(not(feature = "net"), allow(dead_code, reason = "only a node has folders"))]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_replication::place;
use hedgerow_sys::beneath::Folder;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The name of the state folder.
pub(crate) const FOLDER: &str = "state";
/// The file with the version of a state, as a decimal number. A state of version 0 has none. No blob can have this name.
pub(crate) const VERSION: &str = ".version";
/// No valid file with a version is longer.
pub(crate) const VERSION_BYTES_MAX: u64 = 16;
/// The longest name of a blob, bytes.
const NAME_BYTES_MAX: usize = 128;
/// The maximum number of blobs of one checkpoint.
const BLOBS_MAX: usize = 4096;

/// What can go wrong with a hosted service's state.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// A file operation failed.
    #[error("{path}: {source}; check the disk, and that this program may write there")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The name is not allowed for a blob.
    #[error(
        "`{0}` cannot name a blob: use 1 to 128 letters, digits, `-`, `_` and `.`, not beginning with `.`"
    )]
    Name(String),
    /// The same name was written twice into one checkpoint.
    #[error("`{0}` is in this checkpoint already: write each blob once")]
    Twice(String),
    /// More than 4096 blobs.
    #[error("a checkpoint has at most 4096 blobs: put several values into one")]
    TooMany,
    /// The checkpoint has no blob with that name.
    #[error("the snapshot has no blob `{0}`: was it written by an older version of this program?")]
    Missing(String),
    /// The value cannot be encoded, or not be decoded as the requested type.
    #[error("`{name}`: {why}")]
    Value {
        /// The blob.
        name: String,
        /// The error of serde.
        why: String,
    },
}

impl StateError {
    pub(crate) fn io(path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.to_owned(), source }
    }
}

/// A checkpoint that is being written, as named blobs. It counts only when
/// [`checkpoint`](super::Hosted::checkpoint) has returned `Ok`.
#[derive(Debug)]
pub struct Checkpoint {
    place: Place,
    same: BTreeSet<String>,
    written: BTreeSet<String>,
    version: u32,
}

/// Where the blobs go.
#[derive(Debug)]
enum Place {
    /// On the disk of the state folder.
    Folder(place::Place),
    Memory(BTreeMap<String, Bytes>),
}

/// A blob in memory that may still grow.
type Bytes = Arc<Mutex<Vec<u8>>>;

impl Checkpoint {
    /// A checkpoint in memory, to test a service. Pass the result of [`restored`](Self::restored) to
    /// `restore`.
    pub fn in_memory() -> Self {
        Self::at(Place::Memory(BTreeMap::new()))
    }

    /// The blobs of a checkpoint in memory, as a state to start from. Empty for a checkpoint in a folder.
    pub fn restored(self) -> Restored {
        let blobs = match self.place {
            Place::Folder(_) => BTreeMap::new(),
            Place::Memory(blobs) => blobs,
        };
        let blobs = blobs.into_iter().map(|(name, bytes)| {
            let bytes = std::mem::take(&mut *bytes.lock().unwrap_or_else(PoisonError::into_inner));
            (name, Arc::from(bytes))
        });
        let blobs: BTreeMap<String, Arc<[u8]>> = blobs.collect();
        let names = blobs.keys().cloned().collect();
        Restored { names, source: Source::Memory(blobs), version: self.version }
    }

    /// Says which version of your format this state has. The default is 0. Raise it in a release whose states an older
    /// release would read wrongly, and set the same number in every checkpoint.
    ///
    /// A program does not start the service from a state with a higher version than its own checkpoints have. The state
    /// stays as it is, and the mesh looks for a board that can read it.
    pub fn set_version(&mut self, version: u32) {
        self.version = version;
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Writes bytes. Use `put_value` for types that serde can encode.
    ///
    /// # Errors
    /// [`StateError::Name`], [`StateError::Twice`], [`StateError::TooMany`], or the disk fails.
    pub fn put(&mut self, name: &str, bytes: &[u8]) -> Result<(), StateError> {
        self.check(name)?;
        match &mut self.place {
            Place::Folder(state) => {
                let old =
                    Folder::open(state.folder()).and_then(|it| it.read(name, bytes.len() as u64));
                if old.is_ok_and(|old| old == bytes) {
                    self.same.insert(name.to_owned());
                    return Ok(());
                }
                let path = state.next().join(name);
                fs::write(&path, bytes).map_err(|error| StateError::io(&path, error))?;
            }
            Place::Memory(blobs) => {
                blobs.insert(name.to_owned(), Arc::new(Mutex::new(bytes.to_vec())));
            }
        }
        self.written.insert(name.to_owned());
        Ok(())
    }

    /// Writes a value as JSON. A later version of the program can read it as far as serde allows.
    ///
    /// # Errors
    /// As [`Checkpoint::put`]; [`StateError::Value`] if it cannot be encoded.
    pub fn put_value<T: Serialize>(&mut self, name: &str, value: &T) -> Result<(), StateError> {
        let bytes = serde_json::to_vec(value)
            .map_err(|error| StateError::Value { name: name.to_owned(), why: error.to_string() })?;
        self.put(name, &bytes)
    }

    /// Opens a file for a large blob, to write it in pieces. You do not need to sync it.
    ///
    /// # Errors
    /// As [`Checkpoint::put`].
    pub fn file(&mut self, name: &str) -> Result<impl Write + use<>, StateError> {
        self.check(name)?;
        let writer: Box<dyn Write + Send> = match &mut self.place {
            Place::Folder(state) => {
                let path = state.next().join(name);
                Box::new(File::create(&path).map_err(|error| StateError::io(&path, error))?)
            }
            Place::Memory(blobs) => {
                let bytes = Bytes::default();
                blobs.insert(name.to_owned(), bytes.clone());
                Box::new(MemoryWriter(bytes))
            }
        };
        self.written.insert(name.to_owned());
        Ok(writer)
    }

    /// Starts the next checkpoint of the service in that folder.
    pub(crate) fn begin(service: &Path) -> Result<Self, StateError> {
        let state = service.join(FOLDER);
        let failed = |error| StateError::io(&state, error);
        let place = place::Place::find(&state).map_err(failed)?;
        place.settle().map_err(failed)?;
        let next = place.next();
        fs::create_dir_all(place.folder())
            .and_then(|()| remove(next))
            .and_then(|()| fs::create_dir(next))
            .map_err(|error| StateError::io(next, error))?;
        Ok(Self::at(Place::Folder(place)))
    }

    /// Makes the checkpoint the state of the service, durably.
    pub(crate) fn finish(mut self) -> Result<(), StateError> {
        let Place::Folder(place) = &self.place else { return Ok(()) };
        let (next, state) = (place.next(), place.folder());
        let known = Restored::open(state)?;
        let unchanged = self.written.is_empty() && self.same.iter().eq(known.names().iter());
        let unchanged = unchanged && known.version == self.version;
        if self.version != 0 && known.version == self.version {
            self.same.insert(VERSION.to_owned());
        } else if self.version != 0 {
            let path = next.join(VERSION);
            let text = format!("{}\n", self.version);
            fs::write(&path, text).map_err(|error| StateError::io(&path, error))?;
            self.written.insert(VERSION.to_owned());
        }
        let exchange = || {
            if unchanged {
                return Ok(());
            }
            for name in &self.same {
                let (from, to) = (state.join(name), next.join(name));
                // Some file systems have no hard links.
                if fs::hard_link(&from, &to).is_err() {
                    fs::copy(&from, &to)?;
                    File::open(&to)?.sync_all()?;
                }
            }
            for name in &self.written {
                File::open(next.join(name))?.sync_all()?;
            }
            File::open(next)?.sync_all()?;
            place.put().map(drop)
        };
        exchange().and_then(|()| remove(next)).map_err(|error| StateError::io(state, error))
    }

    fn at(place: Place) -> Self {
        Self { place, same: BTreeSet::new(), written: BTreeSet::new(), version: 0 }
    }

    fn check(&self, name: &str) -> Result<(), StateError> {
        if !is_plain(name) {
            return Err(StateError::Name(name.to_owned()));
        }
        if self.same.contains(name) || self.written.contains(name) {
            return Err(StateError::Twice(name.to_owned()));
        }
        match self.same.len() + self.written.len() >= BLOBS_MAX {
            true => Err(StateError::TooMany),
            false => Ok(()),
        }
    }
}

/// A blob in memory that is written piece by piece.
struct MemoryWriter(Bytes);

impl Write for MemoryWriter {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(piece);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A state to start from: everything that one checkpoint has written.
#[derive(Debug)]
pub struct Restored {
    source: Source,
    names: Vec<String>,
    version: u32,
}

/// Where the blobs are.
#[derive(Debug)]
enum Source {
    Folder(PathBuf),
    Memory(BTreeMap<String, Arc<[u8]>>),
}

impl Restored {
    /// The version that [`Checkpoint::set_version`] gave this state, or 0. It is never higher than the version of this
    /// program. Convert a lower one in `restore`.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The names of the blobs, sorted.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The bytes of a blob.
    ///
    /// # Errors
    /// [`StateError::Missing`], or the disk fails.
    pub fn read(&self, name: &str) -> Result<Vec<u8>, StateError> {
        let mut bytes = Vec::new();
        let read = self.open_blob(name)?.read_to_end(&mut bytes);
        read.map_err(|error| StateError::io(&self.path(name), error))?;
        Ok(bytes)
    }

    /// A value that [`Checkpoint::put_value`] wrote.
    ///
    /// # Errors
    /// As [`Restored::read`]; [`StateError::Value`] if the value has another type.
    pub fn value<T: DeserializeOwned>(&self, name: &str) -> Result<T, StateError> {
        serde_json::from_slice(&self.read(name)?)
            .map_err(|error| StateError::Value { name: name.to_owned(), why: error.to_string() })
    }

    /// Opens a large blob, to read it in pieces.
    ///
    /// # Errors
    /// As [`Restored::read`].
    pub fn file(&self, name: &str) -> Result<impl Read + use<>, StateError> {
        self.open_blob(name)
    }

    pub(crate) fn open(folder: &Path) -> Result<Self, StateError> {
        let failed = |error| StateError::io(folder, error);
        let mut names = Vec::new();
        match fs::read_dir(folder) {
            Ok(entries) => {
                for entry in entries {
                    // Other names do not come from a checkpoint: a disk may have a folder such as `lost+found` there.
                    let name = entry.map_err(failed)?.file_name().into_string();
                    names.extend(name.ok().filter(|name| is_plain(name)));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        names.sort_unstable();
        Ok(Self {
            source: Source::Folder(folder.to_owned()),
            names,
            version: read_version(folder)?,
        })
    }

    fn open_blob(&self, name: &str) -> Result<Box<dyn Read + Send>, StateError> {
        if self.names.binary_search_by(|known| known.as_str().cmp(name)).is_err() {
            return Err(StateError::Missing(name.to_owned()));
        }
        match &self.source {
            Source::Memory(blobs) => {
                Ok(Box::new(io::Cursor::new(blobs.get(name).cloned().unwrap_or_default())))
            }
            Source::Folder(folder) => {
                let file = Folder::open(folder).and_then(|folder| folder.file(name));
                Ok(Box::new(file.map_err(|error| StateError::io(&self.path(name), error))?))
            }
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        match &self.source {
            Source::Folder(folder) => folder.join(name),
            Source::Memory(_) => PathBuf::from(name),
        }
    }
}

fn read_version(folder: &Path) -> Result<u32, StateError> {
    let bytes = match Folder::open(folder).and_then(|it| it.read(VERSION, VERSION_BYTES_MAX)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        read => read.map_err(|error| StateError::io(&folder.join(VERSION), error))?,
    };
    let damaged = || StateError::Value { name: VERSION.to_owned(), why: "no number".to_owned() };
    parse_version(&bytes).ok_or_else(damaged)
}

/// The number in the file with the version.
pub(crate) fn parse_version(bytes: &[u8]) -> Option<u32> {
    str::from_utf8(bytes).ok()?.trim().parse().ok()
}

/// Whether a blob may have this name.
fn is_plain(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let good = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.');
    good && name.chars().all(plain)
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_in_memory_is_restored_as_it_was_written() {
        let mut out = Checkpoint::in_memory();
        out.put("plain", b"bytes").unwrap();
        out.put_value("value", &7).unwrap();
        out.set_version(3);
        let mut file = out.file("large").unwrap();
        file.write_all(b"piece by ").unwrap();
        file.write_all(b"piece").unwrap();
        assert!(matches!(out.put("plain", b"again"), Err(StateError::Twice(_))));
        assert!(matches!(out.put("../plain", b""), Err(StateError::Name(_))));
        let state = out.restored();
        assert_eq!(state.names(), ["large", "plain", "value"]);
        assert_eq!(state.version(), 3);
        assert_eq!(state.read("plain").unwrap(), b"bytes");
        assert_eq!(state.value::<u32>("value").unwrap(), 7);
        let mut large = String::new();
        state.file("large").unwrap().read_to_string(&mut large).unwrap();
        assert_eq!(large, "piece by piece");
        assert!(matches!(state.read("other"), Err(StateError::Missing(_))));
    }
}
