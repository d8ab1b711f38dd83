//! Why a repository cannot be used.

use std::io;
use std::path::{Path, PathBuf};

/// Why a repository cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The folder is missing or empty.
    #[error("{0} holds no backups. Is its disk mounted?")]
    NoRepository(PathBuf),
    /// The parent folder is missing. Only the last folder of a path is created.
    #[error("the folder above {0} does not exist. Mount its disk, or create that folder")]
    NoParent(PathBuf),
    /// A new repository needs a folder of its own.
    #[error("{0} holds other files. Give an empty or a new folder")]
    NotEmpty(PathBuf),
    /// The key files are intact, but the passphrase decrypts none of them.
    #[error("the passphrase for {0} is wrong")]
    WrongPassphrase(PathBuf),
    /// A new passphrase is empty.
    #[error("the passphrase is empty. Give a longer one")]
    EmptyPassphrase,
    /// No key file is intact.
    #[error(
        "the key files in {0} are missing or damaged. No backup can be read without one: restore a copy"
    )]
    NoKey(PathBuf),
    /// A newer release wrote the repository.
    #[error("the backups have format {0}, which this release cannot read. Update hedgerow")]
    Newer(u32),
    /// A file has changed since it was written.
    #[error("{0} is damaged")]
    Damaged(PathBuf),
    /// No pack in this folder has a blob that is needed.
    #[error("data is missing in {0}")]
    Missing(PathBuf),
    /// The disk or its quota is full.
    #[error(
        "the disk of {0} is full. The earlier backups are intact. Free some space, or keep fewer backups"
    )]
    Full(PathBuf),
    /// Another process considered this process dead, and may have removed the data of this backup.
    #[error(
        "this backup made no progress for so long that another backup cancelled it. Start it again"
    )]
    GivenUp,
    /// A limit of the format is reached.
    #[error("the backup is too large: {0}")]
    TooLarge(&'static str),
    /// The address of a [`Target`](crate::Target) is wrong, or its credentials are missing.
    #[error("cannot use {0}: {1}")]
    Target(PathBuf, String),
    /// A file system operation failed.
    #[error("cannot {doing} {path}: {source}")]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl Error {
    /// A code for programs, kebab-case.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoRepository(_) | Self::NoParent(_) => "no-repository",
            Self::NotEmpty(_) => "not-empty",
            Self::WrongPassphrase(_) => "wrong-passphrase",
            Self::EmptyPassphrase => "passphrase",
            Self::NoKey(_) | Self::Damaged(_) | Self::Missing(_) => "backup-damaged",
            Self::Newer(_) => "backup-newer",
            Self::Full(_) => "disk-full",
            Self::GivenUp => "given-up",
            Self::TooLarge(_) => "too-large",
            Self::Target(..) => "usage",
            Self::Io { .. } => "backup-folder",
        }
    }

    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::Full(path.parent().unwrap_or(path).to_owned())
            }
            _ => Self::Io { doing, path: path.to_owned(), source },
        }
    }

    /// Classifies a read error. A bad sector is damage; a denied permission is not.
    pub(crate) fn reading(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::NotFound => Self::Missing(path.to_owned()),
            _ if source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => {
                Self::Damaged(path.to_owned())
            }
            _ => Self::io("read", path)(source),
        }
    }
}

/// None if the data is damaged or missing. Other errors say nothing about the data, and stay errors.
pub(crate) fn if_intact<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Damaged(_) | Error::Missing(_)) => Ok(None),
        other => other.map(Some),
    }
}
