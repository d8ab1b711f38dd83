//! The journal of installations.
//!
//! ```text
//! stage ─▶ preflight ─▶ switch ─▶ trial ─▶ commit
//!   └─────────┴─▶ rejected ◀─── rollback ◀─┘ (from switch or trial)
//! ```
//!
//! The journal records a step before the step begins, and every step can be repeated. So a board resumes after a crash.
//! A package has two slots (A/B), and no step writes to the slot of the committed version.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;
use serde::{Deserialize, Serialize};

use crate::{Release, disk};

const FILE: &str = "journal.json";
/// A step fails after this many starts, since the release may be what crashes the board.
const STARTS_MAX: u8 = 4;
/// The number of rejected versions that are remembered for one package.
const REJECTED_MAX: usize = 8;
const WHY_CHARS_MAX: usize = 240;

/// A step of an installation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Write the content into the free slot, durably.
    Stage,
    /// Check the new version while the old one runs.
    Preflight,
    /// Check the bytes of the slot again, and make it the current one.
    Switch,
    /// Start the new version. It must become healthy in time, and stay so for the soak time.
    Trial,
    /// The new version stays. This step is repeated until it succeeds.
    Commit,
    /// Make the old slot the current one, and start the old version. This step is repeated until it succeeds.
    Rollback,
}

/// A release in a slot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Installed {
    /// The release.
    pub release: Release,
    /// `a` or `b`.
    pub slot: char,
}

/// A step for the caller to execute. The caller reports the result with [`Updater::done`](crate::Updater::done).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    /// The step.
    pub step: Step,
    /// The version that is being installed.
    pub new: Installed,
    /// The committed version.
    pub old: Option<Installed>,
    /// Another board has already committed a newer version than `old`. An order from this step would undo the later
    /// changes to the service.
    pub is_overtaken: bool,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Package {
    pub(crate) committed: Option<Installed>,
    pub(crate) attempt: Option<Attempt>,
    /// The versions whose installation has failed, newest first.
    aside: Vec<Rejected>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) new: Installed,
    pub(crate) step: Step,
    starts: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Rejected {
    version: u64,
    round: u32,
    why: String,
}

#[derive(Debug)]
pub(crate) struct Journal {
    disk: Arc<dyn Vfs>,
    pub(crate) packages: BTreeMap<String, Package>,
}

impl Journal {
    pub(crate) fn open(disk: Arc<dyn Vfs>) -> io::Result<Self> {
        let packages =
            disk::read(&*disk, FILE)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        let packages =
            packages.map_err(|error| io::Error::other(format!("{FILE} is damaged: {error}")))?;
        Ok(Self { disk, packages: packages.unwrap_or_default() })
    }

    /// Changes a package atomically and durably. Returns the next step, and counts one start of that step.
    pub(crate) fn advance(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Package),
    ) -> io::Result<Option<Task>> {
        let mut packages = self.packages.clone();
        let package = packages.entry(name.to_owned()).or_default();
        change(package);
        let task = package.start();
        disk::replace(&*self.disk, FILE, &serde_json::to_vec(&packages)?)?;
        self.packages = packages;
        Ok(task)
    }
}

impl Package {
    /// The committed version, or 0.
    pub(crate) fn version(&self) -> u64 {
        self.committed.as_ref().map_or(0, |it| it.release.version)
    }

    /// The version that should run now.
    pub(crate) fn current(&self) -> Option<&Installed> {
        let switched =
            self.attempt.as_ref().filter(|it| matches!(it.step, Step::Trial | Step::Commit));
        switched.map(|it| &it.new).or(self.committed.as_ref())
    }

    /// Why the installation of this release has failed, if it has.
    pub(crate) fn failure(&self, release: &Release) -> Option<&str> {
        self.aside
            .iter()
            .find(|it| (it.version, it.round) == (release.version, release.round))
            .map(|it| &*it.why)
    }

    pub(crate) fn begin(&mut self, release: Release) {
        let slot = if self.committed.as_ref().is_some_and(|it| it.slot == 'a') { 'b' } else { 'a' };
        self.attempt =
            Some(Attempt { new: Installed { release, slot }, step: Step::Stage, starts: 0 });
    }

    pub(crate) fn succeed(&mut self) {
        let Some(Attempt { new, step, .. }) = self.attempt.take() else { return };
        let step = match step {
            Step::Stage => Step::Preflight,
            Step::Preflight => Step::Switch,
            Step::Switch => Step::Trial,
            Step::Trial => Step::Commit,
            Step::Commit => return self.committed = Some(new),
            Step::Rollback => return,
        };
        self.attempt = Some(Attempt { new, step, starts: 0 });
    }

    pub(crate) fn fail(&mut self, why: &str) {
        let Some(Attempt { new, step, .. }) = self.attempt.take_if(|it| it.step < Step::Commit)
        else {
            return;
        };
        let Release { version, round, .. } = new.release;
        self.aside
            .insert(0, Rejected { version, round, why: why.chars().take(WHY_CHARS_MAX).collect() });
        self.aside.truncate(REJECTED_MAX);
        self.attempt =
            (step >= Step::Switch).then_some(Attempt { new, step: Step::Rollback, starts: 0 });
    }

    fn start(&mut self) -> Option<Task> {
        if self.attempt.as_ref()?.starts >= STARTS_MAX {
            self.fail(&format!("the board stopped {STARTS_MAX} times during one step"));
        }
        let attempt = self.attempt.as_mut()?;
        attempt.starts = attempt.starts.saturating_add(1);
        Some(Task {
            step: attempt.step,
            new: attempt.new.clone(),
            old: self.committed.clone(),
            is_overtaken: false,
        })
    }
}
