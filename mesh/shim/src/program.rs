//! Checks whether the program of a service is there, before a service relies on this board.
//!
//! The same rules apply as at the start of a service (`init.rs`). A program with a slash is looked up from
//! the service's own folder, any other one along `PATH`. A program that is found may still fail. One that is
//! not found never runs.

use std::path::{Component, Path, PathBuf};

use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};

use super::script;

/// A program that a service needs, and where it is looked for.
#[derive(Debug, Serialize, Deserialize)]
pub struct Sought {
    /// The program, as the specification names it.
    pub program: String,
    /// The service's own folder, which may not be there yet, and where in it the state is.
    pub folder: PathBuf,
    /// The name of the state folder, if the service has one.
    pub state: Option<String>,
    /// What the specification sets `PATH` to.
    pub path: Option<String>,
}

impl Sought {
    /// Whether this process could start it.
    ///
    /// # Errors
    /// As [`find`].
    pub(crate) fn find(&self) -> Result<(), String> {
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
) -> Result<(), String> {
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
            Some(_) => without_fault(command, folder, Some(path)),
            None => Err(format!("cannot run {command}: no such program in {path}")),
        };
    }
    let inside = |state: &str| plain(&folder.join(command)).starts_with(plain(&folder.join(state)));
    if state.is_some_and(inside) {
        return Ok(());
    }
    let looked = match command.starts_with('/') {
        true => String::new(),
        false => format!(" (looked up in {})", folder.display()),
    };
    can_run(&folder.join(command))
        .map_err(|error| format!("cannot run {command}{looked}: {error}"))?;
    without_fault(command, folder, path)
}

/// Checks that the program is no script without an interpreter. `path` is as for [`find`].
///
/// # Errors
/// What is wrong with the script, for users.
pub(crate) fn without_fault(
    command: &str,
    folder: &Path,
    path: Option<&str>,
) -> Result<(), String> {
    let own = std::env::var("PATH").ok();
    let Some(path) = path.or(own.as_deref()) else { return Ok(()) };
    let found = match command.contains('/') {
        true => Some(folder.join(command)),
        false => along(path, folder, Path::new(command)),
    };
    let is_program = |name: &Path| along(path, folder, name).is_some();
    match found.and_then(|found| script::fault(&found, is_program)) {
        Some(fault) => Err(format!("cannot run {command}: {fault}")),
        None => Ok(()),
    }
}

/// Where a program is found along `path`.
fn along(path: &str, folder: &Path, program: &Path) -> Option<PathBuf> {
    let mut places = std::env::split_paths(path).map(|at| folder.join(at).join(program));
    places.find(|place| can_run(place).is_ok())
}

fn can_run(program: &Path) -> std::io::Result<()> {
    if program.is_dir() {
        return Err(std::io::Error::from(std::io::ErrorKind::IsADirectory));
    }
    Ok(access(program, Access::EXEC_OK)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn scratch(name: &str) -> PathBuf {
        let name = format!("hedgerow-program-{name}-{}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    #[test]
    fn a_program_is_looked_up_where_it_will_be_started_from() {
        let folder = scratch("found");
        let at = folder.join("tool");
        let found = |command: &str| find(command, &folder, Some("state"), None);

        assert!(found("./tool").unwrap_err().contains("No such file"));
        fs::write(&at, "#!/bin/sh\n").unwrap();
        fs::set_permissions(&at, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(found("./tool").unwrap_err().contains("denied"));
        fs::set_permissions(&at, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(found("./tool"), Ok(()));
        assert!(found("..").unwrap_err().contains("no such program"));
        assert!(found("./").unwrap_err().contains("directory"));

        assert_eq!(found("sh"), Ok(()));
        let nowhere = find("sh", &folder, None, Some("/nonexistent"));
        assert!(nowhere.unwrap_err().contains("/nonexistent"));
        assert_eq!(find("tool", &folder, None, Some(".")), Ok(()));
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn what_comes_with_the_state_is_not_looked_for() {
        let folder = scratch("state");
        let found = |state| find("./state/bin/tool", &folder, state, None);
        assert_eq!(found(Some("state")), Ok(()));
        assert_eq!(found(Some("./state/")), Ok(()));
        assert!(found(Some("stat")).is_err());
        let absolute = folder.join("state/tool").display().to_string();
        assert_eq!(find(&absolute, &folder, Some("state"), None), Ok(()));
        assert_eq!(find("${HOME}/tool", &folder, None, None), Ok(()));
        assert!(found(None).is_err());
        fs::remove_dir_all(&folder).unwrap();
    }
}
