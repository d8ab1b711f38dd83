//! Checks whether the program of a service exists, before the service depends on this board.
//!
//! The same rules apply as at the start of a service (`init.rs`). A program with a slash is looked up from
//! the service's own folder, any other one along `PATH`. A program that is found may still fail. One that is
//! not found never runs.

use std::io;
use std::path::{Component, Path, PathBuf};

use hedgerow_sys::beneath::Resolution;
use hedgerow_sys::text::without_arguments;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};

use super::script;

/// A program that a service needs, and where it is looked for.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProgramLookup {
    /// The program, as the specification names it.
    pub program: String,
    /// The service's own folder, which may not exist yet.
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
    #[error("cannot run {}: no such program in {path}", without_arguments(command))]
    NotInPath {
        /// The program, as the specification names it.
        command: String,
        /// The value of `PATH`.
        path: String,
    },
    /// The file is missing, or cannot be executed.
    #[error("cannot run {}{}: {source}", without_arguments(command), looked_up(folder.as_deref()))]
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
/// `state` is the service's state folder, below `folder`. Its content is replicated later, so it cannot be checked now.
/// `path` replaces this process's `PATH`.
///
/// # Errors
/// Why the program is missing or cannot be executed. The message is written for users.
fn find(
    command: &str,
    folder: &Path,
    state: Option<&str>,
    path: Option<&str>,
) -> Result<(), ProgramError> {
    let normalize = |path: &Path| -> PathBuf {
        path.components().filter(|part| *part != Component::CurDir).collect()
    };
    if command.contains("${") {
        // The value is only known when the service is started.
        return Ok(());
    }
    if !command.contains('/') {
        let inherited = std::env::var("PATH").ok();
        let Some(path) = path.or(inherited.as_deref()) else {
            // Then the system uses a default path.
            return Ok(());
        };
        return match search_path(path, folder, Path::new(command)) {
            Some(found) if is_behind_own_link(&found, folder) => Ok(()),
            Some(_) => check_interpreter(command, folder, Some(path)),
            None => {
                Err(ProgramError::NotInPath { command: command.to_owned(), path: path.to_owned() })
            }
        };
    }
    let inside =
        |state: &str| normalize(&folder.join(command)).starts_with(normalize(&folder.join(state)));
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
    check_interpreter(command, folder, path)
}

/// Whether a symlink in the service's folder leads to `program`. The agent can see more files than the service, so it
/// does not read such a file. The check runs at the start instead, in the service's mount namespace.
fn is_behind_own_link(program: &Path, folder: &Path) -> bool {
    let (Ok(resolution), Ok(own)) = (Resolution::of(program), Resolution::of(folder)) else {
        return true;
    };
    resolution.links.iter().any(|link| link.path.starts_with(&own.real))
}

/// If the program is a script, checks that its interpreter exists. `path` is as for [`find`].
///
/// # Errors
/// What is wrong with the script. The message is written for users.
pub(crate) fn check_interpreter(
    command: &str,
    folder: &Path,
    path: Option<&str>,
) -> Result<(), ProgramError> {
    let inherited = std::env::var("PATH").ok();
    let Some(path) = path.or(inherited.as_deref()) else { return Ok(()) };
    let found = match command.contains('/') {
        true => Some(folder.join(command)),
        false => search_path(path, folder, Path::new(command)),
    };
    let is_program = |name: &Path| search_path(path, folder, name).is_some();
    match found.and_then(|found| script::fault(&found, is_program)) {
        Some(fault) => Err(ProgramError::Script { command: command.to_owned(), fault }),
        None => Ok(()),
    }
}

/// Searches the folders in `path` for a program.
fn search_path(path: &str, folder: &Path, program: &Path) -> Option<PathBuf> {
    let mut candidates = std::env::split_paths(path).map(|at| folder.join(at).join(program));
    candidates.find(|candidate| can_run(candidate).is_ok())
}

fn can_run(program: &Path) -> io::Result<()> {
    if program.is_dir() {
        return Err(io::Error::from(io::ErrorKind::IsADirectory));
    }
    Ok(access(program, Access::EXEC_OK)?)
}

// An alias for compatibility with earlier releases.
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
