//! The errors of the supervisor. The agent gets them as text, in a [`Failure`](crate::reports::Failure).

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use hedgerow_sys::beneath::Refused;

/// An error, and the container that it is about.
#[derive(Debug, thiserror::Error)]
#[error("container {name}: {source}")]
pub(crate) struct InContainer<E> {
    pub(crate) name: String,
    pub(crate) source: E,
}

/// Why a container cannot be prepared.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{}: {source}", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error("its layer: {0}")]
    Layer(#[source] io::Error),
    #[error("cannot write {path} ({0}): free some space, or remove `init`", path = crate::init::PATH)]
    Init(#[source] io::Error),
    #[error("volume {name}: {source}")]
    Volume { name: String, source: io::Error },
    #[error("{}: {why}. Put a plain file or a folder there, or restore an older snapshot", path.display())]
    Refused { path: PathBuf, why: Refused },
    #[error("cannot mount {target}: {source}")]
    Target { target: String, source: io::Error },
    #[error("cannot mount {target}: a link in the container leads it to {}. Remove that link", real.display())]
    TargetLeads { target: String, real: PathBuf },
    #[error("its {0} is not a plain file: replace it in the image or in the container's files")]
    NotPlain(&'static str),
    #[error("this board has no {path} ({source})")]
    NoPath { path: String, source: io::Error },
    #[error("cannot find {path} within {} ({source}). A container can write there, so no link may lead out of it", top.display())]
    LeavesPath { path: String, top: PathBuf, source: io::Error },
    #[error("this board has no {path} ({source})")]
    NoDevice { path: String, source: io::Error },
    #[error("this board has no AppArmor profile `{0}`: load it, or change `security_opt`")]
    NoProfile(String),
    #[error("Linux has no limit `{0}`: correct `ulimits`")]
    NoUlimit(String),
    #[error(transparent)]
    Spec(#[from] oci_spec::OciSpecError),
    #[error("the image has no user `{0}`")]
    NoUser(String),
    #[error("the image has no group `{0}`")]
    NoGroup(String),
    #[error("neither the image nor the file names a program: add `command`")]
    NoProgram,
    #[error("the image has no program `{0}`: correct `command` or `entrypoint`")]
    ProgramMissing(String),
}

/// Why an inline file of an order could not be written to its volume.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub(crate) struct TextError {
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

/// Why containers get no network.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NetworkError {
    #[error(
        "cannot make the networks of the containers ({0}): the kernel needs the modules veth and bridge"
    )]
    Create(#[source] io::Error),
    #[error("cannot read the routes of this board: {0}")]
    Routes(#[source] io::Error),
    #[error("network {0} has no free address: give it a larger `subnet`")]
    Full(String),
    #[error("`nft` does not start ({0}): install the package nftables")]
    NftMissing(#[source] io::Error),
    #[error(transparent)]
    NftPipe(io::Error),
    #[error("`nft` refuses: {stderr}")]
    NftRefused { stderr: String },
}

/// Why a command of runc has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuncError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Mounts(#[from] SetupError),
    #[error("`runc` does not start ({0}): install the package runc on this board")]
    Missing(#[source] io::Error),
    /// The last message in the log of runc.
    #[error("{0}")]
    Logged(String),
    /// The first error in the log of the CRIU that runc has called.
    #[error("CRIU says: {0}")]
    Criu(String),
    #[error("runc failed: {0}")]
    Failed(ExitStatus),
    #[error("runc did not finish within {0:?}")]
    Timeout(Duration),
    #[error("its memory cannot be read: {0}")]
    Images(#[source] io::Error),
}

/// Why a container has not passed a health check. No variant shows the arguments, which may have a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HealthError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the command did not end within {0:?}")]
    Timeout(Duration),
    #[error("the container cannot run `{program}`")]
    NotStarted { program: String },
    #[error("the command failed ({0})")]
    Failed(ExitStatus),
}

/// Why the memory of the containers was not written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DumpError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Runc(#[from] InContainer<RuncError>),
    #[error("no container runs")]
    NoContainer,
    #[error("CRIU was killed: the board may lack memory")]
    Killed,
    #[error("cannot write the memory of {name}: {source}")]
    Pack { name: String, source: io::Error },
}
