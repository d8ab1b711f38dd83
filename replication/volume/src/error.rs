//! The one error type of this crate. Its variants differ in what the caller can do next.

use std::io::{self, ErrorKind};

use hedgerow_replication::log::LogError;

/// The result of an operation on a volume.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation on a volume failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// This board's disk holds wrong bytes. Only another copy can repair them.
    #[error("this copy of the volume is damaged: {0}; check the disk")]
    Damaged(String),
    /// A peer sent something that is not valid. This board's copy is intact.
    #[error("the other board sent invalid data: {0}")]
    BadPeer(String),
    /// The call cannot succeed as it is, for example because it exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// The disk or the quota is full.
    #[error("the disk is full ({0}); free some space")]
    Full(io::Error),
    /// Any other error of the operating system.
    #[error(transparent)]
    Io(io::Error),
}

impl Error {
    /// An [`Error::Damaged`].
    pub fn damaged(what: impl Into<String>) -> Self {
        Self::Damaged(what.into())
    }

    /// An [`Error::BadPeer`].
    pub fn bad_peer(what: impl Into<String>) -> Self {
        Self::BadPeer(what.into())
    }

    /// An [`Error::Invalid`].
    pub fn invalid(what: impl Into<String>) -> Self {
        Self::Invalid(what.into())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full(error),
            _ => error.downcast().unwrap_or_else(Self::Io),
        }
    }
}

/// A fault of the log says nothing about the states of the volume.
impl From<LogError> for Error {
    fn from(error: LogError) -> Self {
        Self::Io(io::Error::other(error))
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Full(error) | Error::Io(error) => error,
            Error::Invalid(_) => Self::new(ErrorKind::InvalidInput, error),
            _ => Self::new(ErrorKind::InvalidData, error),
        }
    }
}
