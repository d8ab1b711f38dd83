//! Finds out whether a service could be started here as another user, before this board is relied on.
//!
//! Root can reach and run what that user cannot. So a process of its own takes the service's view of the disk,
//! becomes the user, and looks for folder and program as a start does.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use serde::{Deserialize, Serialize};

use super::contain::Own;
use super::instance::{DataFolder, Files};
use super::owner::Owner;
use super::program::Sought;
use super::view::View;

/// What a start would need.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Rehearsal {
    pub(crate) owner: Owner,
    /// The folder that is hidden from services.
    pub(crate) data: Option<DataFolder>,
    /// The folder with the sockets of the service.
    pub(crate) sockets: PathBuf,
    pub(crate) sought: Sought,
}

impl Rehearsal {
    /// Blocks until the other process has ended. `shim`: the program of the shims.
    ///
    /// # Errors
    /// Why the service could not be started, for users.
    pub(crate) fn run(&self, shim: &Path) -> Result<(), String> {
        let failed =
            |error: io::Error| format!("cannot try it as user `{}`: {error}", self.owner.name());
        let mut child = Command::new(shim)
            .args(["shim", "--rehearse"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(failed)?;
        if let Some(mut stdin) = child.stdin.take() {
            // If it ended early, it says why below.
            let _ = stdin.write_all(serde_json::json!(self).to_string().as_bytes());
        }
        let ended = child.wait_with_output().map_err(failed)?;
        serde_json::from_slice(&ended.stdout).unwrap_or_else(|_| {
            Err(failed(io::Error::other(format!("it ended with {}", ended.status))))
        })
    }

    fn perform(&self) -> Result<(), String> {
        let view = self.data.as_ref().and_then(|data| {
            let files = Files::new(&self.sockets).ok()?;
            Some(View::of(
                data,
                &self.sought.folder,
                &files,
                std::slice::from_ref(&self.sought.program),
            ))
        });
        let cannot =
            |error: io::Error| format!("cannot become user `{}`: {error}", self.owner.name());
        Own::take(view.as_ref()).map_err(cannot)?;
        self.owner.assume(false).map_err(cannot)?;
        let data = self.data.as_ref().map(|data| data.path.as_path());
        self.owner.reaches(&self.sought.folder, data)?;
        self.sought.find()
    }
}

/// `shim --rehearse`: reads a rehearsal from standard input and prints its result, both as JSON.
pub(crate) fn main() -> ExitCode {
    let result = match serde_json::from_reader::<_, Rehearsal>(io::stdin()) {
        Ok(rehearsal) => rehearsal.perform(),
        Err(error) => Err(format!("not a rehearsal: {error}")),
    };
    println!("{}", serde_json::json!(result));
    ExitCode::SUCCESS
}
