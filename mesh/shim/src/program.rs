//! Checks whether the program of a service is there, before a service relies on this board.
//!
//! The same rules apply as at the start of a service (`init.rs`). A program with a slash is looked up from
//! the service's own folder, any other one along `PATH`. A program that is found may still fail. One that is
//! not found never runs.

use std::io;
use std::path::{Component, Path, PathBuf};

use hedgerow_sys::beneath::Resolution;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};

use super::script;

/// A program that a service needs, and where it is looked for.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProgramLookup {
    /// The program, as the specification names it.
    pub program: String,
    /// The service's own folder, which may not be there yet, and where in it the state is.
    pub folder: PathBuf,
    /// The name of the state folder, if the service has one.
    pub state: Option<String>,
    /// What the specification sets `PATH` to.
    pub path: Option<String>,
}

/// Why the program of a service cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProgramError {
    /// No folder of `PATH` has the program.
    #[error("cannot run {command}: no such program in {path}")]
    NotInPath {
        /// The program, as the specification names it.
        command: String,
        /// The value of `PATH`.
        path: String,
    },
    /// The file is missing, or cannot be executed.
    #[error("cannot run {command}{}: {source}", looked_up(folder.as_deref()))]
    NotExecutable {
        /// The program, as the specification names it.
        command: String,
        /// The folder in which a relative path was looked up.
        folder: Option<PathBuf>,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The program is a script without an interpreter.
    #[error("cannot run {command}: {fault}")]
    Script {
        /// The program, as the specification names it.
        command: String,
        /// What is wrong with the script.
        fault: String,
    },
}

fn looked_up(folder: Option<&Path>) -> String {
    folder.map(|folder| format!(" (looked up in {})", folder.display())).unwrap_or_default()
}

impl ProgramLookup {
    /// Whether this process could start it.
    ///
    /// # Errors
    /// As [`find`].
    pub(crate) fn find(&self) -> Result<(), ProgramError> {
        find(&self.program, &self.folder, self.state.as_deref(), self.path.as_deref())
    }
}

/// Whether `command` could be started from `folder`.
///
/// `state` is the service's state folder, below `folder`. Its content comes with a copy, so it cannot be
/// checked earlier. `path` replaces this process's `PATH`.
///
/// # Errors
/// Why it is not there or cannot be executed, for users.
fn find(
    command: &str,
    folder: &Path,
    state: Option<&str>,
    path: Option<&str>,
) -> Result<(), ProgramError> {
    let plain = |path: &Path| -> PathBuf {
        path.components().filter(|part| *part != Component::CurDir).collect()
    };
    if command.contains("${") {
        // The value is only known when the service is started.
        return Ok(());
    }
    if !command.contains('/') {
        let own = std::env::var("PATH").ok();
        let Some(path) = path.or(own.as_deref()) else {
            // Then the system uses a default path.
            return Ok(());
        };
        return match along(path, folder, Path::new(command)) {
            Some(found) if is_behind_own_link(&found, folder) => Ok(()),
            Some(_) => without_fault(command, folder, Some(path)),
            None => {
                Err(ProgramError::NotInPath { command: command.to_owned(), path: path.to_owned() })
            }
        };
    }
    let inside = |state: &str| plain(&folder.join(command)).starts_with(plain(&folder.join(state)));
    if state.is_some_and(inside) {
        return Ok(());
    }
    can_run(&folder.join(command)).map_err(|source| ProgramError::NotExecutable {
        command: command.to_owned(),
        folder: (!command.starts_with('/')).then(|| folder.to_owned()),
        source,
    })?;
    if is_behind_own_link(&folder.join(command), folder) {
        return Ok(());
    }
    without_fault(command, folder, path)
}

/// Whether a link in the service's folder leads to `program`. The agent sees more than the service, so it does not read
/// such a file. The start does, in the view of the service.
fn is_behind_own_link(program: &Path, folder: &Path) -> bool {
    let (Ok(resolution), Ok(own)) = (Resolution::of(program), Resolution::of(folder)) else {
        return true;
    };
    resolution.links.iter().any(|link| link.path.starts_with(&own.real))
}

/// Checks that the program is no script without an interpreter. `path` is as for [`find`].
///
/// # Errors
/// What is wrong with the script, for users.
pub(crate) fn without_fault(
    command: &str,
    folder: &Path,
    path: Option<&str>,
) -> Result<(), ProgramError> {
    let own = std::env::var("PATH").ok();
    let Some(path) = path.or(own.as_deref()) else { return Ok(()) };
    let found = match command.contains('/') {
        true => Some(folder.join(command)),
        false => along(path, folder, Path::new(command)),
    };
    let is_program = |name: &Path| along(path, folder, name).is_some();
    match found.and_then(|found| script::fault(&found, is_program)) {
        Some(fault) => Err(ProgramError::Script { command: command.to_owned(), fault }),
        None => Ok(()),
    }
}

/// Where a program is found along `path`.
fn along(path: &str, folder: &Path, program: &Path) -> Option<PathBuf> {
    let mut places = std::env::split_paths(path).map(|at| folder.join(at).join(program));
    places.find(|place| can_run(place).is_ok())
}

fn can_run(program: &Path) -> io::Result<()> {
    if program.is_dir() {
        return Err(io::Error::from(io::ErrorKind::IsADirectory));
    }
    Ok(access(program, Access::EXEC_OK)?)
}

// Released name.
#[doc(hidden)]
pub use self::ProgramLookup as Sought;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_program_is_looked_up_where_it_will_be_started_from() {
        let scratch = hedgerow_testkit::temp_dir();
        let folder = scratch.path();
        let at = folder.join("tool");
        let found = |command: &str| find(command, folder, Some("state"), None);

        assert!(found("./tool").unwrap_err().to_string().contains("No such file"));
        fs::write(&at, "#!/bin/sh\n").unwrap();
        fs::set_permissions(&at, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(found("./tool").unwrap_err().to_string().contains("denied"));
        fs::set_permissions(&at, fs::Permissions::from_mode(0o755)).unwrap();
        found("./tool").unwrap();
        assert!(found("..").unwrap_err().to_string().contains("no such program"));
        assert!(found("./").unwrap_err().to_string().contains("directory"));

        found("sh").unwrap();
        let nowhere = find("sh", folder, None, Some("/nonexistent"));
        assert!(nowhere.unwrap_err().to_string().contains("/nonexistent"));
        find("tool", folder, None, Some(".")).unwrap();
    }

    #[test]
    fn what_comes_with_the_state_is_not_looked_for() {
        let scratch = hedgerow_testkit::temp_dir();
        let folder = scratch.path();
        let found = |state| find("./state/bin/tool", folder, state, None);
        found(Some("state")).unwrap();
        found(Some("./state/")).unwrap();
        assert!(found(Some("stat")).is_err());
        let absolute = folder.join("state/tool").display().to_string();
        find(&absolute, folder, Some("state"), None).unwrap();
        find("${HOME}/tool", folder, None, None).unwrap();
        assert!(found(None).is_err());
    }
}
