//! Self-update of the program. The installed file, such as `/usr/bin/hedgerow`, never changes, and launches the version
//! in a slot.
//!
//! An old launcher starts every later version, so `program/launch.json` may only gain fields. A new version first runs
//! on trial. If the trial fails, the launcher rolls back without help from the new version.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow_replication::vfs::OsVfs;
use serde::{Deserialize, Serialize};

use crate::disk;

const FILE: &str = "launch.json";
/// The maximum number of starts in one trial. A trial is started again only after a crash of the board.
const STARTS_MAX: u8 = 3;

/// The versions of the program on one board.
#[derive(Clone, Debug)]
pub struct Programs {
    folder: PathBuf,
    installed: PathBuf,
}

/// The program that should run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Launch {
    /// The executable file.
    pub program: PathBuf,
    /// Set if the version is on trial. The version must be committed within this time.
    pub trial: Option<Duration>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct State {
    /// The length and modification time of the installed file. If they change, the newly installed file overrides the
    /// slots.
    installed: (u64, i64),
    committed: Option<char>,
    trial: Option<char>,
    trial_ms: u64,
    starts: u8,
    failure: String,
    /// Why the installed file runs in place of the committed version.
    broken: Option<String>,
}

impl Programs {
    /// `home` is the data folder, and `installed` is the file of the launcher.
    pub fn new(home: &Path, installed: PathBuf) -> Self {
        Self { folder: home.join("program"), installed }
    }

    /// The program that should run. If the slot is missing or broken, that is the installed file.
    pub fn due(&self) -> Launch {
        let state = self.read();
        let path = |slot: Option<char>| {
            Some(self.folder.join(format!("hedgerow.slots/{}", slot?))).filter(|it| it.exists())
        };
        match path(state.trial) {
            Some(program) => Launch { program, trial: Some(Duration::from_millis(state.trial_ms)) },
            None => Launch {
                program: path(state.committed.filter(|_| state.broken.is_none()))
                    .unwrap_or_else(|| self.installed.clone()),
                trial: None,
            },
        }
    }

    /// As [`due`](Self::due), for the launcher: the start of a trial is counted first.
    ///
    /// # Errors
    /// The disk fails.
    pub fn launch(&self) -> io::Result<Launch> {
        match self.read() {
            State { trial: None, .. } => {}
            State { starts: STARTS_MAX.., .. } => {
                self.fail(&format!("the board stopped {STARTS_MAX} times during the trial"))?
            }
            state => self.write(&State { starts: state.starts + 1, ..state })?,
        }
        Ok(self.due())
    }

    /// Puts a slot on trial.
    ///
    /// # Errors
    /// The disk fails.
    pub fn try_out(&self, slot: char, trial_ms: u64) -> io::Result<()> {
        self.write(&State {
            trial: Some(slot),
            trial_ms,
            starts: 0,
            failure: String::new(),
            ..self.read()
        })
    }

    /// Ends the trial, and makes the slot the committed version.
    ///
    /// # Errors
    /// The disk fails.
    pub fn commit(&self, slot: char) -> io::Result<()> {
        self.write(&State { committed: Some(slot), trial: None, broken: None, ..self.read() })
    }

    /// Ends the trial: the committed version runs again.
    ///
    /// # Errors
    /// The disk fails.
    pub fn fail(&self, why: &str) -> io::Result<()> {
        self.write(&State { trial: None, failure: why.to_owned(), ..self.read() })
    }

    /// Why the installed file runs in place of the committed version.
    pub fn broken(&self) -> Option<String> {
        self.read().broken
    }

    /// Marks the committed version as broken, or clears that mark.
    ///
    /// # Errors
    /// The disk fails.
    pub fn set_broken(&self, broken: Option<String>) -> io::Result<()> {
        self.write(&State { broken, ..self.read() })
    }

    /// The installed file is the committed version from now on.
    ///
    /// # Errors
    /// The disk fails.
    pub fn forget(&self) -> io::Result<()> {
        super::remove(&self.folder.join(FILE))
    }

    /// Why the last trial has ended.
    pub fn failure(&self) -> String {
        Some(self.read().failure)
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| "another program was installed meanwhile".to_owned())
    }

    fn read(&self) -> State {
        let installed =
            self.installed.metadata().map(|it| (it.len(), it.mtime())).unwrap_or_default();
        let state = serde_json::from_slice::<State>(
            &std::fs::read(self.folder.join(FILE)).unwrap_or_default(),
        );
        state
            .ok()
            .filter(|it| it.installed == installed)
            .unwrap_or(State { installed, ..State::default() })
    }

    fn write(&self, state: &State) -> io::Result<()> {
        disk::replace(&OsVfs::new(&self.folder)?, FILE, &serde_json::to_vec(state)?)
    }
}
