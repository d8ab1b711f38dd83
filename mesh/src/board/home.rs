//! The data folder: one per node, private to it.
//!
//! | file | what |
//! |---|---|
//! | `lock` | held while a node runs here |
//! | `identity.key` | the secret seed of the node's key (`identity.new` before its first use) |
//! | `journal` | what the node must remember, see [`journal`](hedgerow_core::interface::journal) |
//! | `root.key`, `operator.key` | on the board where `hedgerow init` ran |
//! | `tickets.log` | tickets made here, without their secrets |
//! | `api.sock` | the control socket |
//! | `services/`, `copies/`, `hosted/`, `run/` | states, and the logs of services |
//! | `set-aside/` | data that no service uses any more |
//!
//! Only the user of the node may read it: [`Home::open`] removes the permissions of other users.
//!
//! A key file has a checksum. A damaged key file is reported and never replaced silently: a new key is a new board, and
//! all votes and other promises under the old key would be forgotten.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_core::service::order::Instance;
#[cfg(feature = "net")]
pub(crate) use hedgerow_sys::files::IMAGES;
use hedgerow_sys::files::{sync_folder, write_durably};
pub(crate) use hedgerow_sys::layout::*;
use hedgerow_sys::places::data_folder_of;
use hedgerow_sys::random_seed;
use rustix::fs::{FlockOperation, flock};
use zeroize::Zeroizing;

const KEY_MAGIC: &[u8; 8] = b"hedgeky1";
const KEY_BYTES: usize = 8 + 32 + 8;
/// The permission bits of the group and of all other users.
const OTHERS: u32 = 0o077;
/// Set on folders in which every user may have files.
const STICKY: u32 = 0o1000;

/// The name of the link in [`RUN`] to the folder on tmpfs.
#[cfg(feature = "net")]
pub(crate) const LIVE: &str = "live";
/// The socket to which supervisors forward the requests of containers. Services see its folder.
#[cfg(any(feature = "control", feature = "containers"))]
pub(crate) const CONTAINERS_SOCKET: &str = "api/containers";
/// The file with the settings of the board.
pub(crate) const SETTINGS: &str = "hedgerow.toml";
/// The files of the node and of the `hedgerow` program.
const FILES: [&str; 9] = [
    "identity.key",
    "identity.new",
    "root.key",
    "operator.key",
    "operator.credential",
    "journal",
    "ticket",
    "tickets.log",
    SETTINGS,
];

/// A node's data folder. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Home {
    path: PathBuf,
}

/// The lock of a data folder, held while a node runs there. Dropping it, or the end of the process, releases
/// it.
#[derive(Debug)]
pub struct HomeLock(#[expect(dead_code, reason = "the lock lives as long as the open file")] File);

/// Which key of a data folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyFile {
    /// The node's own key.
    Identity,
    /// The node's own key, while the journal does not name it yet.
    Candidate,
    /// The mesh's root key.
    Root,
    /// An operator's key.
    Operator,
}

/// The folder with what this board and its peers have confirmed to each other.
#[cfg(feature = "net")]
pub(crate) const LINEAGE: &str = ".hedgerow-lineage";
/// The folder of the second node of a gateway, and the file there that says why that node does not run.
#[cfg(feature = "net")]
pub(crate) const FEDERATION: &str = ".hedgerow-federation";
#[cfg(feature = "net")]
pub(crate) const GATEWAY_FAULT: &str = "fault";

/// What is wrong with a data folder.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HomeError {
    /// An operation on a file failed.
    #[error("cannot {what} {path}: {source}{}", advice(source))]
    Io {
        /// `read`, `write`, ….
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another node runs here.
    #[error(
        "another hedgerow runs with the data folder {0}; stop it first, or give this one another folder"
    )]
    Locked(PathBuf),
    /// A key file is corrupt.
    #[error(
        "the key file {0} is damaged. It is not created again, because a new key is a new board: restore it from a backup, or move the data folder away and join again as a new board"
    )]
    RottenKey(PathBuf),
    /// The identity is gone but the journal is not.
    #[error(
        "{0} is missing although this board has a journal: without its key it is not the same board any more. Restore the file from a backup, or move the data folder away and join again"
    )]
    LostKey(PathBuf),
    /// The journal is gone but the identity is not.
    #[error(
        "the journal in {0} is missing or belongs to another board. What this board promised is lost with it, so its key must not be used again: move the data folder away and join again with a ticket"
    )]
    LostJournal(PathBuf),
    /// The folder was on a disk, but a reboot would now discard its changes.
    #[error(
        "a reboot resets {0} (tmpfs or overlay), but this board votes or keeps data, and would forget what it has promised. Put the folder on a disk again, or begin with an empty folder and a ticket file"
    )]
    Frozen(PathBuf),
    /// A key that should be here is not.
    #[error(
        "{0} is not here; do this on the board that created the mesh, or copy that file from there"
    )]
    NoKey(PathBuf),
}

/// What the operator can do next, if that is known.
pub(super) fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; give this user the right to write there, or choose another folder"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; free some space, nothing was lost"
        }
        io::ErrorKind::ReadOnlyFilesystem => "; choose a writable folder",
        _ => "",
    }
}

impl Home {
    /// The folder at `path`. It is made if it does not exist, and only this user can read it (mode 0700). The
    /// same holds for the node's own folders and files that are in it already (0700 and 0600).
    ///
    /// # Errors
    /// It cannot be made.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, HomeError> {
        let path = path.into();
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&path);
        made.map_err(|source| HomeError::Io { what: "make", path: path.clone(), source })?;
        let home = Self { path };
        home.restrict_permissions();
        Ok(home)
    }

    /// Removes the permissions of other users. A program that made the folder itself may have left them.
    fn restrict_permissions(&self) {
        for name in FOLDERS.iter().chain(&FILES) {
            // An error matters only if others can read the data folder, which is reported below.
            let _ = make_private(&self.path.join(name));
        }
        let path = self.path.display();
        match make_private(&self.path) {
            Ok(false) => {}
            Ok(true) => tracing::warn!(
                "other users of this board could look into the data folder {path}; now they cannot"
            ),
            Err(error) => tracing::warn!(
                "other users of this board can look into the data folder {path}, and that cannot be \
                 changed ({error}): choose a folder that belongs to this user alone"
            ),
        }
    }

    /// The folder at `path`, whether it exists or not.
    pub fn at(path: &Path) -> Self {
        Self { path: path.to_owned() }
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The journal file.
    pub fn journal(&self) -> PathBuf {
        self.path.join("journal")
    }

    /// The control socket.
    pub fn socket(&self) -> PathBuf {
        self.path.join("api.sock")
    }

    /// The list of tickets made here.
    pub fn tickets(&self) -> PathBuf {
        self.path.join("tickets.log")
    }

    /// The folder of this board's store for a service, or for a further instance such as `web.2`. A running node has it in use:
    /// see `hedgerow_replication::Store::open_to_read`.
    pub fn store_of(&self, service: &str) -> PathBuf {
        let own = data_folder_of(&self.path, service).join(COPIES).join(format!("{service}.0"));
        let further = Instance::further(service).map(|instance| self.store(&instance));
        further.filter(|further| further.exists() && !own.exists()).unwrap_or(own)
    }

    /// The folder of this board's store for an instance.
    pub(crate) fn store(&self, instance: &Instance) -> PathBuf {
        let stores = data_folder_of(&self.path, &instance.to_string()).join(COPIES);
        stores.join(format!("{}.{}", instance.service, instance.ordinal))
    }

    /// Makes sure that no other node runs here, and that the folder is writable.
    ///
    /// # Errors
    /// `Locked`, or the folder is not writable.
    pub fn lock(&self) -> Result<HomeLock, HomeError> {
        let path = self.path.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(|source| HomeError::Io { what: "write", path, source })?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| HomeError::Locked(self.path.clone()))?;
        Ok(HomeLock(file))
    }

    /// The node's key, if it belongs to the journal.
    ///
    /// `journaled` is the key that the journal names. A new folder gets a candidate key.
    /// [`Home::confirm_identity`] makes it the identity once the journal names it. So after a crash, a key
    /// that lost its journal differs from a key that was never used.
    ///
    /// # Errors
    /// `RottenKey`, `LostKey`, `LostJournal`, or a file operation failed.
    pub fn identity(&self, journaled: Option<NodeId>) -> Result<Keypair, HomeError> {
        let used = match self.key(KeyFile::Identity) {
            Err(HomeError::NoKey(_)) => None,
            read => Some(read?),
        };
        match (used, journaled) {
            (Some(key), Some(node)) if key.public() == node => Ok(key),
            (Some(_), _) => Err(HomeError::LostJournal(self.path.clone())),
            (None, None) => self.make_key(KeyFile::Candidate),
            (None, Some(node)) => match self.key(KeyFile::Candidate) {
                Ok(key) if key.public() == node => Ok(key),
                _ => Err(HomeError::LostKey(self.key_path(KeyFile::Identity))),
            },
        }
    }

    /// The id that the node here has, or will have once it has started.
    ///
    /// # Errors
    /// `RottenKey`, or a file operation failed.
    pub fn node_id(&self) -> Result<NodeId, HomeError> {
        match self.key(KeyFile::Identity) {
            Err(HomeError::NoKey(_)) => Ok(self.make_key(KeyFile::Candidate)?.public()),
            read => Ok(read?.public()),
        }
    }

    /// Makes the candidate key the identity. Call it once the journal names that key.
    ///
    /// # Errors
    /// A file operation failed.
    pub fn confirm_identity(&self) -> Result<(), HomeError> {
        let (from, to) = (self.key_path(KeyFile::Candidate), self.key_path(KeyFile::Identity));
        if to.exists() {
            return Ok(());
        }
        fs::rename(&from, &to).and_then(|()| sync_folder(&to)).map_err(|source| HomeError::Io {
            what: "rename",
            path: from,
            source,
        })
    }

    /// Reads a key.
    ///
    /// # Errors
    /// `NoKey`, `RottenKey`, or a file operation failed.
    pub fn key(&self, which: KeyFile) -> Result<Keypair, HomeError> {
        let path = self.key_path(which);
        let bytes = match fs::read(&path) {
            Ok(bytes) => Zeroizing::new(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(HomeError::NoKey(path));
            }
            Err(source) => return Err(HomeError::Io { what: "read", path, source }),
        };
        let seed = unwrap_key(&bytes).ok_or(HomeError::RottenKey(path))?;
        Ok(Keypair::from_seed(&seed))
    }

    /// Makes a key from the operating system's randomness, and writes it durably. An existing key is kept.
    ///
    /// # Errors
    /// A file operation failed.
    pub fn make_key(&self, which: KeyFile) -> Result<Keypair, HomeError> {
        if let Ok(key) = self.key(which) {
            return Ok(key);
        }
        let seed = random_seed();
        let path = self.key_path(which);
        let mut bytes = Zeroizing::new(KEY_MAGIC.to_vec());
        bytes.extend_from_slice(&seed[..]);
        let sum = blake3::hash(&bytes);
        bytes.extend_from_slice(&sum.as_bytes()[..8]);
        write_durably(&path, &bytes).map_err(|source| HomeError::Io {
            what: "write",
            path,
            source,
        })?;
        Ok(Keypair::from_seed(&seed))
    }

    /// The path of a key file.
    pub fn key_path(&self, which: KeyFile) -> PathBuf {
        self.path.join(match which {
            KeyFile::Identity => "identity.key",
            KeyFile::Candidate => "identity.new",
            KeyFile::Root => "root.key",
            KeyFile::Operator => "operator.key",
        })
    }
}

/// Removes the permissions of other users on `path`. Returns whether they had any.
fn make_private(path: &Path) -> io::Result<bool> {
    let mode = match fs::metadata(path) {
        Ok(meta) => meta.permissions().mode(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    if mode & OTHERS == 0 {
        return Ok(false);
    }
    if mode & STICKY != 0 {
        // The board would not work with a `/tmp` that belongs to one user.
        return Err(io::Error::other("it is made for all users"));
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777 & !OTHERS))?;
    match fs::metadata(path)?.permissions().mode() & OTHERS {
        0 => Ok(true),
        _ => Err(io::Error::other("its disk keeps no permissions, as with exFAT")),
    }
}

fn unwrap_key(bytes: &[u8]) -> Option<Zeroizing<[u8; 32]>> {
    let is_well_formed = bytes.len() == KEY_BYTES && bytes.starts_with(KEY_MAGIC);
    let (content, sum) = bytes.split_at_checked(KEY_BYTES - 8)?;
    if !is_well_formed || blake3::hash(content).as_bytes()[..8] != *sum {
        return None;
    }
    let mut seed = Zeroizing::new([0; 32]);
    seed.copy_from_slice(&content[8..]);
    Some(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home() -> (tempfile::TempDir, Home) {
        let scratch = hedgerow_testkit::temp_dir();
        let home = Home::open(scratch.path().join("home")).unwrap();
        (scratch, home)
    }

    #[test]
    fn an_identity_is_made_once_and_a_damaged_or_lost_one_is_reported() {
        let (_scratch, home) = home();
        let made = home.identity(None).unwrap().public();
        assert_eq!(home.identity(None).unwrap().public(), made, "a candidate is kept");
        assert_eq!(home.identity(Some(made)).unwrap().public(), made, "a crash before the rename");
        home.confirm_identity().unwrap();
        assert_eq!(home.identity(Some(made)).unwrap().public(), made);
        assert!(matches!(home.identity(None), Err(HomeError::LostJournal(_))));
        let path = home.key_path(KeyFile::Identity);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut corrupt = good.clone();
            corrupt[at] ^= 1;
            fs::write(&path, corrupt).unwrap();
            assert!(matches!(home.identity(Some(made)), Err(HomeError::RottenKey(_))), "byte {at}");
        }
        fs::remove_file(&path).unwrap();
        assert!(matches!(home.identity(Some(made)), Err(HomeError::LostKey(_))));
    }

    #[test]
    fn a_folder_that_others_can_read_is_closed_to_them() {
        let (_scratch, home) = home();
        home.make_key(KeyFile::Root).unwrap();
        fs::write(home.journal(), "").unwrap();
        fs::create_dir(home.path().join(SERVICES)).unwrap();
        let open = [
            (home.path().to_owned(), 0o755, 0o700),
            (home.path().join(SERVICES), 0o775, 0o700),
            (home.key_path(KeyFile::Root), 0o644, 0o600),
            (home.journal(), 0o664, 0o600),
        ];
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        for (path, wide, _) in &open {
            fs::set_permissions(path, fs::Permissions::from_mode(*wide)).unwrap();
        }
        Home::open(home.path()).unwrap();
        for (path, _, narrow) in &open {
            assert_eq!(mode(path), *narrow, "{}", path.display());
        }
        // A shared folder, such as `/tmp`, stays shared.
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        Home::open(home.path()).unwrap();
        assert_eq!(mode(home.path()), 0o1777);
    }

    #[test]
    fn a_folder_is_for_one_node_at_a_time() {
        let (_scratch, home) = home();
        let lock = home.lock().unwrap();
        assert!(matches!(home.lock(), Err(HomeError::Locked(_))));
        drop(lock);
        // The child of another test shares the lock between its fork and its exec.
        hedgerow_testkit::until("the folder is free", || home.lock().is_ok());
    }
}
