//! Why this board cannot start a service. The error becomes text when it is reported to the node.

use std::io;
use std::path::PathBuf;

#[cfg(feature = "containers")]
use hedgerow_containers::memory::probe::ProbeError;
use hedgerow_copies::error::{FolderError, StorageError};
use hedgerow_copies::preflight::Refusal;
use hedgerow_core::interface::io::ReplyError;
#[cfg(feature = "containers")]
use hedgerow_core::service::containers::ContainersError;
#[cfg(feature = "containers")]
use hedgerow_images::ImageError;
use hedgerow_shim::CheckError;
use hedgerow_shim::owner::OwnerError;
use hedgerow_shim::process::RuntimeError;

use super::NO_CONTAINERS;
use super::calendar::CalendarError;
use super::hosts::HostError;

/// Why a check or a start of a service has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error(
        "no board that is up has the key for its secrets: start the board on which it was deployed, or `hedgerow \
         run` its file again"
    )]
    NoKey,
    #[error(transparent)]
    Disk(#[from] hedgerow_copies::further_disk::DiskError),
    #[error(transparent)]
    Extension(#[from] hedgerow_core::base::extensions::ExtensionError),
    #[error("the program on this board runs no processes: it was started without a shim")]
    NoShim,
    #[error("{NO_CONTAINERS}")]
    NoContainers,
    #[error("no copy of {service}: {why}")]
    NotRead { service: String, why: ReplyError },
    #[error("the clock of this board is not set")]
    NoClock,
    #[error(transparent)]
    Calendar(#[from] CalendarError),
    #[cfg(feature = "containers")]
    #[error("its data cannot be saved: {0}")]
    NotSaved(#[source] hedgerow_copies::error::CaptureFailure),
    #[error("this run has no store")]
    NoStore,
    #[error(transparent)]
    Update(Refusal),
    #[error("`fsync = \"strict\"` needs the write log, and this board cannot write it: {0}")]
    NoLog(String),
    #[error("the note that names its state folder cannot be read: check the disk")]
    NoStartMark,
    #[error("no thread can watch its trial: {0}")]
    NoThread(#[source] io::Error),
    #[error("no free port: {0}")]
    NoPort(#[source] io::Error),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot give {} to user `{user}`: {source}", folder.display())]
    Chown { folder: PathBuf, user: String, source: io::Error },
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error(transparent)]
    Shim(#[from] RuntimeError),
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[cfg(feature = "containers")]
    #[error(transparent)]
    Oci(#[from] OciError),
}

/// The errors that only a service with containers can have.
#[cfg(feature = "containers")]
#[derive(Debug, thiserror::Error)]
pub(super) enum OciError {
    #[error("containers need an agent that runs as root")]
    NotRoot,
    #[error("containers need the program `{program}`: install the package {package}")]
    NoProgram { program: &'static str, package: &'static str },
    #[error("container {container}: this board has no {path}")]
    NoPath { container: String, path: String },
    #[error(
        "container {container} waits for {path}: no disk is mounted at {}; to continue without it, remove {}",
        point.display(), note.display()
    )]
    NotMounted { container: String, path: String, point: PathBuf, note: PathBuf },
    #[error(
        "container {container} waits for {path}: no disk is mounted at {}; to continue without it, make the folder",
        point.display()
    )]
    NoDisk { container: String, path: String, point: PathBuf },
    #[error("container {container}: cannot make the folder {path}: {source}")]
    NotMade { container: String, path: String, source: io::Error },
    #[error(
        "the new image of container {container} no longer uses the VOLUME {path}, which has data. Mount a volume where \
         the image expects its data, and fill it with `run --import`. Or add `--update restart`"
    )]
    VolumeDropped { container: String, path: String },
    #[error("cannot import the volume {name}: {source}")]
    Seed { name: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("{}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("data that the new version would overwrite cannot be set aside: {0}")]
    SetAside(#[source] io::Error),
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error("its old memory: {0}")]
    OldMemory(#[source] io::Error),
    #[error(transparent)]
    Description(#[from] ContainersError),
    #[error(transparent)]
    Startable(#[from] hedgerow_containers::check::NotStartable),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Memory(#[from] ProbeError),
    #[error(transparent)]
    Board(#[from] hedgerow_containers::probe::CannotStart),
}
