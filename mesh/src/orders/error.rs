//! The errors of orders. Each has a code for programs, and a sentence that says what happened and what to do.

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_compose::{ComposeError, Decision};
use hedgerow_core::interface::io::{InstanceView, ReplyError};
use hedgerow_core::service::containers::ContainersError;
use hedgerow_images::ImageError;

use super::Mistake;
use crate::board::home::HomeError;
use crate::board::operator::{CREDENTIAL, CredentialError};

/// Why an order was not given, or did not have its effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the sentence of each variant describes its fields")]
pub enum Error {
    /// An option is wrong, or does not fit the service.
    #[error("{0}")]
    Usage(String),
    /// A file has an unknown encoding.
    #[error("{0}")]
    Encoding(String),
    /// The service file is wrong.
    #[error("{file}:{mistake}")]
    ServiceFile { file: String, mistake: Mistake },
    /// The compose file is wrong.
    #[error(transparent)]
    ComposeFile(#[from] ComposeError),
    /// The user must say for these paths of a compose file whether they are state.
    #[error("{}", Decision::unanswered(.0))]
    Undecided(Vec<Decision>),
    /// The containers do not make a service.
    #[error("{0}")]
    Containers(String),
    /// A secret cannot be read or encrypted.
    #[error("{0}")]
    Secrets(String),
    /// A compose file without a name would replace the service of another file.
    #[error(
        "this file would replace the service {name}, which came from {other}. To run both, add a line `name: ANOTHER-NAME` to \
         this file. To replace the service, add `name: {name}`"
    )]
    NameTaken { name: String, other: PathBuf },
    /// The order would leave data behind, or overwrite it.
    #[error(
        "this deployment would take data from {name}, so nothing was changed. {parts}. With `--set-aside`, the service continues \
         without that data, and its board keeps it until you prune it"
    )]
    LeavesData { name: String, parts: String },
    /// A compose project has got another name, and would begin empty.
    #[error(
        "this project runs as the service {former}, which has data in {volumes}. As {name} it would begin empty, so nothing was \
         changed. To keep the data, write `name: {former}` in the file. To run both, set the variable \
         COMPOSE_PROJECT_NAME={name} for this command. Or add `--set-aside`: {former} is then removed, and its board keeps the \
         data until you prune it. To rename it with its data, stop {former}, and run the file on its board with `--set-aside` \
         and, for each volume, `--import VOLUME=DATA_FOLDER/services/{former}/volumes/VOLUME`"
    )]
    Renamed { name: String, former: String, volumes: String },
    /// An operation on a file failed.
    #[error("cannot {what} {path}: {source}")]
    File { what: &'static str, path: PathBuf, source: io::Error },
    /// The data folder or one of its keys cannot be used.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The data folder has no operator.
    #[error(
        "{home} has no {missing}, so the mesh would refuse orders from here: run this command on the \
         board on which `hedgerow init` ran, or copy operator.key and {CREDENTIAL} from there to {home}. \
         If that board is lost, a backup that was made with `backup --keys` has the keys: \
         `hedgerow restore --from DIR --to FOLDER` writes them out. See docs/guides/recovery.md"
    )]
    NoOperator { home: PathBuf, missing: &'static str },
    /// The operator's credential is damaged.
    #[error(
        "{0} is damaged: restore it from a backup, or remove it and repeat the command on the board \
         with root.key"
    )]
    DamagedCredential(PathBuf),
    /// The operator's key belongs to another mesh.
    #[error("{0}")]
    OtherMesh(String),
    /// An image was not found.
    #[error(transparent)]
    Image(ImageError),
    /// The image of a compose file cannot be built.
    #[error("{0}")]
    Build(String),
    /// The board could not download an image.
    #[error("{0}")]
    Download(String),
    /// The agent is an older program, which would not understand the order.
    #[error(
        "the board that runs here is still the older program, which cannot {cannot}: restart `hedgerow up`"
    )]
    UpdateFirst { cannot: &'static str },
    /// Another service has the name or a published port.
    #[error("{0}")]
    Conflict(String),
    /// The order was accepted, but the service does not run as ordered. `instance` is set if it says more than the message.
    #[error("{message}")]
    NotRunning { message: String, instance: Option<Box<InstanceView>> },
    /// The run of a job has not succeeded.
    #[error("{0}")]
    JobFailed(String),
    /// The new version has not passed its trial.
    #[error(
        "the new version of {name} has failed: {why}. The old version continues from its last snapshot"
    )]
    Reverted { name: String, why: String },
    /// The order was accepted, but the service is not gone yet.
    #[error("{name} is being removed: {why}")]
    Removing { name: String, why: String },
    /// The board or the master refused.
    #[error("{}", .0.message)]
    Refused(ReplyError),
    /// The board does not answer.
    #[error("{}", .0.message)]
    Unreachable(ReplyError),
    /// A failure that a program cannot handle.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// A code for programs, kebab-case.
    pub fn code(&self) -> &str {
        match self {
            Self::Usage(_) => "usage",
            Self::Encoding(_) => "encoding",
            Self::ServiceFile { .. } => "service-file",
            Self::ComposeFile(_) | Self::Undecided(_) => "compose-file",
            Self::Containers(_) => "containers",
            Self::Secrets(_) => "secrets",
            Self::NameTaken { .. } => "name-taken",
            Self::LeavesData { .. } | Self::Renamed { .. } => "leaves-data",
            Self::Home(HomeError::Locked(_)) => "locked",
            Self::Home(HomeError::RottenKey(_)) => "rotten-key",
            Self::Home(HomeError::LostKey(_)) => "lost-key",
            Self::Home(HomeError::LostJournal(_)) => "lost-journal",
            Self::Home(HomeError::Frozen(_)) => "frozen",
            Self::Home(HomeError::NoKey(_)) => "no-key",
            Self::Home(_) | Self::File { .. } => "data-folder",
            Self::NoOperator { .. } => "no-operator",
            Self::DamagedCredential(_) => "rotten-credential",
            Self::OtherMesh(_) => "other-mesh",
            Self::Image(_) | Self::Build(_) | Self::Download(_) => "image",
            Self::UpdateFirst { .. } => "update-first",
            Self::Conflict(_) => "conflict",
            Self::NotRunning { .. } => "not-running",
            Self::JobFailed(_) => "job-failed",
            Self::Reverted { .. } => "reverted",
            Self::Removing { .. } => "removing",
            Self::Refused(reply) | Self::Unreachable(reply) => &reply.code,
            Self::Failed(_) => "failed",
        }
    }

    pub(super) fn refused(code: &str, message: String) -> Self {
        Self::Refused(ReplyError { code: code.to_owned(), message })
    }

    pub(super) fn failed(why: impl ToString) -> Self {
        Self::Failed(why.to_string())
    }

    pub(crate) fn file(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self::File { what, path: path.to_owned(), source }
    }
}

impl From<ContainersError> for Error {
    fn from(error: ContainersError) -> Self {
        Self::Containers(error.to_string())
    }
}

impl From<CredentialError> for Error {
    fn from(error: CredentialError) -> Self {
        match error {
            CredentialError::Missing(path) => HomeError::NoKey(path).into(),
            CredentialError::Damaged(path) => Self::DamagedCredential(path),
            CredentialError::Io { what, path, source } => Self::File { what, path, source },
        }
    }
}
