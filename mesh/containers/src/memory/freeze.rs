//! The agent's side of a memory checkpoint.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::{DUMP_TIMEOUT, FROZEN, at_socket};

/// The longest answer of the supervisor that is read, bytes.
const ANSWER_BYTES_MAX: usize = 4096;

/// A service with containers that are paused until this is dropped.
#[derive(Debug)]
pub struct Frozen(UnixStream);

/// Why the containers of a service were not paused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FreezeError {
    /// The supervisor does not listen yet.
    #[error("it is being started")]
    BeingStarted,
    /// The supervisor has closed the connection.
    #[error("its containers have ended")]
    Ended,
    /// The supervisor could not write the memory. The text is its answer.
    #[error("{0}")]
    Refused(String),
    /// No answer came.
    #[error("its containers do not answer: {0}")]
    Silent(#[source] io::Error),
}

impl Frozen {
    /// Stops the containers of a service, and returns when their memory is in the state folder.
    ///
    /// # Errors
    /// The containers keep running. The message is for users.
    pub fn new(service: &Path) -> Result<Self, FreezeError> {
        let connected = at_socket(service, UnixStream::connect);
        let mut supervisor = connected.map_err(|_| FreezeError::BeingStarted)?;
        let mut answer = [0; ANSWER_BYTES_MAX];
        let limited = supervisor.set_read_timeout(Some(DUMP_TIMEOUT * 2));
        match limited.and_then(|()| supervisor.read(&mut answer)).map(|count| &answer[..count]) {
            Ok(FROZEN) => Ok(Self(supervisor)),
            Ok([]) => Err(FreezeError::Ended),
            Ok(answer) => Err(FreezeError::Refused(String::from_utf8_lossy(answer).into_owned())),
            Err(error) => Err(FreezeError::Silent(error)),
        }
    }

    /// Whether the containers are still paused.
    pub fn lasts(&self) -> bool {
        // The supervisor sends nothing more, and closes the connection when the pause ends.
        self.0.set_nonblocking(true).is_ok()
            && (&self.0)
                .read(&mut [0; 1])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

// Old names, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::{FreezeError as StillError, Frozen as Still};
