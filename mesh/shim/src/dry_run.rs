//! Checks whether a service could be started here as another user, before the service depends on this board.
//!
//! Root can access and run files that this user cannot. So a separate process sets up the service's mounts, switches to
//! the user, and looks up the folder and the program as a real start does.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use serde::{Deserialize, Serialize};

use super::contain::Isolation;
use super::instance::{DataFolder, Files};
use super::owner::{Owner, OwnerError};
use super::program::{ProgramError, ProgramLookup};
use super::view::View;

/// What a start would need.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DryRun {
    pub(crate) owner: Owner,
    /// The folder that is hidden from services.
    pub(crate) data: Option<DataFolder>,
    /// The folder with the sockets of the service.
    pub(crate) sockets: PathBuf,
    #[serde(rename = "sought")]
    pub(crate) lookup: ProgramLookup,
}

/// Why a service could not be started on this board.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// The service's program cannot be started.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// The service's user cannot access the service's folder.
    #[error(transparent)]
    Owner(#[from] OwnerError),
    /// The dry-run process gave no result.
    #[error("cannot try it as user `{0}`: {1}")]
    NoResult(String, #[source] io::Error),
    /// That process could not become this user.
    #[error("cannot become user `{0}`: {1}")]
    Assume(String, #[source] io::Error),
    /// That process could not read its input.
    #[error("not a rehearsal: {0}")]
    Input(#[source] serde_json::Error),
    /// One of the other errors, as that process has printed it.
    #[error("{0}")]
    Reported(String),
}

impl DryRun {
    /// Blocks until the other process has ended. `shim`: the program of the shims.
    ///
    /// # Errors
    /// Why the service could not be started. The message is written for users.
    pub(crate) fn run(&self, shim: &Path) -> Result<(), CheckError> {
        let failed = |error| CheckError::NoResult(self.owner.name().to_owned(), error);
        let mut child = Command::new(shim)
            .args(["shim", "--rehearse"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(failed)?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the child has ended early, its output or status below gives the reason.
            let _ = stdin.write_all(serde_json::json!(self).to_string().as_bytes());
        }
        let output = child.wait_with_output().map_err(failed)?;
        let result: Result<(), _> = serde_json::from_slice(&output.stdout)
            .map_err(|_| failed(io::Error::other(format!("it ended with {}", output.status))))?;
        result.map_err(CheckError::Reported)
    }

    fn perform(&self) -> Result<(), CheckError> {
        let view = self.data.as_ref().and_then(|data| {
            let files = Files::new(&self.sockets).ok()?;
            Some(View::of(
                data,
                &self.lookup.folder,
                &files,
                std::slice::from_ref(&self.lookup.program),
            ))
        });
        let to_error = |error| CheckError::Assume(self.owner.name().to_owned(), error);
        Isolation::set_up(view.as_ref()).map_err(to_error)?;
        self.owner.assume(false).map_err(to_error)?;
        let data = self.data.as_ref().map(|data| data.path.as_path());
        self.owner.check_access(&self.lookup.folder, data)?;
        Ok(self.lookup.find()?)
    }
}

/// `shim --rehearse`: reads a dry run from standard input and prints its result, both as JSON.
pub(crate) fn main() -> ExitCode {
    let result = match serde_json::from_reader::<_, DryRun>(io::stdin()) {
        Ok(dry_run) => dry_run.perform(),
        Err(error) => Err(CheckError::Input(error)),
    };
    println!("{}", serde_json::json!(result.map_err(|error| error.to_string())));
    ExitCode::SUCCESS
}
