//! Executes one step of an installation.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::threads::SpawnThread as _;
use hedgerow_updates::steps::{self, Programs, Slots};
use hedgerow_updates::{Installed, Kind, Step, Task};

use super::worker::Board;
use super::{Event, FOLDER, Program, services};
use crate::runtime::everywhere::TrialError;

/// The time between two health checks before the first good one, and after it.
const CHECK_SOON: Duration = Duration::from_millis(200);
const CHECK_LATE: Duration = Duration::from_secs(1);
/// This many failed checks in a row end the soak time.
const FAILURES_MAX: u32 = 3;
/// The time that the launcher adds to a trial, for the start and the commit.
const LAUNCH_MS: u64 = 10_000;

/// Why a step failed. The sentence goes to all boards, in the results of this board.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error(
        "its kind or path differs from that of the installed version: remove the package first, or use another name"
    )]
    OtherKind,
    #[error("it is older than the installed program")]
    Older,
    #[error(transparent)]
    Slot(#[from] services::SlotError),
    /// A hook or a program has failed.
    #[error("{what}: {why}")]
    Command { what: String, why: String },
    #[cfg(feature = "orders")]
    #[error("{what}: {error}")]
    Order { what: &'static str, error: Box<crate::orders::Error> },
    #[cfg(feature = "orders")]
    #[error("{what}: stopped after {after:.1?}")]
    Interrupted { what: &'static str, after: Duration },
    #[cfg(feature = "orders")]
    #[error("the service does not run as deployed: {why}")]
    NotRunning { why: String },
    #[cfg(not(feature = "orders"))]
    #[error("this program is built without the feature `orders`, and reads no service files")]
    NoOrders,
    /// The launcher has gone back to the old program, and says why.
    #[error("{0}")]
    Launch(String),
    #[error(transparent)]
    Trial(#[from] TrialError),
    #[error("not healthy after {after:?}: {why}")]
    NotHealthy { after: Duration, why: Box<Self> },
    #[error("during the soak time: {0}")]
    Soak(Box<Self>),
    #[error("it has not passed its first check")]
    NotChecked,
    #[error("the application has not confirmed it")]
    NotConfirmed,
    #[error("the application has rejected it: {0}")]
    Rejected(String),
    #[error("the trial was cancelled")]
    Cancelled,
}

type Outcome<T = ()> = Result<T, StepError>;

pub(super) struct Job<'a> {
    pub(super) board: &'a Board,
    program: &'a Program,
    programs: Programs,
    pub(super) slots: Slots,
    pub(super) new: Installed,
    pub(super) old: Option<Installed>,
    pub(super) is_overtaken: bool,
    pub(super) cancelled: &'a AtomicBool,
}

pub(super) fn spawn(
    board: Arc<Board>,
    Task { step, mut new, mut old, is_overtaken }: Task,
    cancelled: Arc<AtomicBool>,
) -> io::Result<()> {
    let work = move || {
        // The step waits until a program that installs releases runs this board again.
        let Some(program) = &board.program else { return };
        if let Some(application) =
            program.application.as_ref().filter(|_| !new.release.is_removal())
        {
            old.iter_mut().chain([&mut new]).for_each(|it| application.adopt(it));
        }
        let (name, slots) = (new.release.name.clone(), Slots::of(&board.home, &new.release));
        let programs = Programs::new(&board.home, program.installed.clone());
        let job = Job {
            board: &board,
            program,
            programs,
            slots,
            new,
            old: old.filter(|it| !it.release.is_removal()),
            is_overtaken,
            cancelled: &cancelled,
        };
        if step == Step::Trial && job.restarts() {
            return;
        }
        let result = job.run(step);
        // The stop of the board is not a fault of the release. The next start repeats the step.
        if result.is_err() && board.request_snapshot().is_none() {
            return;
        }
        if !(step >= Step::Commit && result.is_ok() && job.restarts()) {
            // An error means that the board has stopped. Its next start repeats the step.
            let _ = board.handle.events.send(Event::Done(name, result));
        }
    };
    thread::Builder::new().name("hedgerow-step".to_owned()).spawn_boxed(work).map(drop)
}

impl Job<'_> {
    /// Asks for a restart if another version of the program shall run. That version repeats the step.
    fn restarts(&self) -> bool {
        // The paths cannot be compared: the running file may have left its slot.
        let file = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
        let restarts = self.new.release.kind == Kind::Program
            && file(&self.programs.due().program)
                .is_some_and(|due| Some(due) != file(Path::new("/proc/self/exe")));
        if restarts {
            self.board.handle.restart.notify_one();
        }
        restarts
    }

    fn run(&self, step: Step) -> Outcome {
        let Installed { release, slot } = &self.new;
        match (step, release.kind) {
            _ if release.is_removal() => self.remove(step),
            (Step::Stage, _) => self.stage(),
            (Step::Preflight, _) => self.preflight(),
            (Step::Switch, kind) => {
                self.slots.verify(*slot)?;
                if kind == Kind::Program {
                    let trial_ms =
                        u64::from(release.deadline_ms) + u64::from(release.rollout.soak_ms);
                    self.programs.try_out(*slot, trial_ms + LAUNCH_MS)?;
                }
                Ok(self.slots.switch(*slot)?)
            }
            (Step::Trial, _) => self.trial(),
            (Step::Commit, Kind::Program) => Ok(self.programs.commit(*slot)?),
            (Step::Commit, _) => Ok(()),
            (Step::Rollback, _) => self.roll_back(),
        }
    }

    fn stage(&self) -> Outcome {
        let is_other = |old: &Installed| {
            old.release.kind != self.new.release.kind
                || Slots::of(&self.board.home, &old.release) != self.slots
        };
        if self.old.as_ref().is_some_and(is_other) {
            return Err(StepError::OtherKind);
        }
        if self.old.is_none() {
            if self.new.release.kind == Kind::Program {
                self.programs.forget()?;
            }
            self.slots.vacate()?;
        }
        let staged = self.slots.stage(&OsVfs::new(self.board.home.join(FOLDER))?, &self.new);
        staged.map_err(|source| StepError::Write { path: self.slots.path(self.new.slot), source })
    }

    fn preflight(&self) -> Outcome {
        let (release, slot) = (&self.new.release, self.slots.path(self.new.slot));
        match release.kind {
            Kind::Program if self.program.application.is_none() => {
                // The version of the release cannot be compared with a program that was installed later, so both
                // programs are asked.
                let new = self.version("the new program", &slot)?;
                if !new.is_empty()
                    && new < self.version("the installed program", &self.program.installed)?
                {
                    return Err(StepError::Older);
                }
            }
            Kind::Everywhere => {
                let to = services::spec_path(&self.slots, self.new.slot);
                self.describe(&slot.join(&release.path), &to)?;
                services::wanted(&self.board.home, &self.new)?;
            }
            Kind::File | Kind::Folder | Kind::Service | Kind::Program => {}
        }
        self.hook("preflight", &release.hooks.preflight, &self.new)
    }

    /// The numbers in `hedgerow 1.2.3`.
    fn version(&self, what: &str, program: &Path) -> Outcome<Vec<u64>> {
        self.command(what, Command::new(program).arg("--version"))?;
        let output = std::fs::read_to_string(self.log())?;
        let version = output.split_whitespace().nth(1).unwrap_or_default();
        Ok(version.split(['.', '-', '+']).map_while(|it| it.parse().ok()).collect())
    }

    fn trial(&self) -> Outcome {
        let release = &self.new.release;
        if release.kind == Kind::Program && self.programs.due().trial.is_none() {
            return Err(StepError::Launch(self.programs.failure()));
        }
        self.activate(&self.new)?;
        self.tell_application(release.version, &self.slots, true);
        let began = Instant::now();
        while let Some(why) = self.health_fault()? {
            if began.elapsed() > self.deadline() {
                return Err(StepError::NotHealthy { after: self.deadline(), why: Box::new(why) });
            }
            thread::sleep(CHECK_SOON);
        }
        let (end, mut failures) =
            (Instant::now() + Duration::from_millis(release.rollout.soak_ms.into()), 0);
        while Instant::now() < end || failures > 0 {
            thread::sleep(
                end.saturating_duration_since(Instant::now()).clamp(CHECK_SOON, CHECK_LATE),
            );
            match self.health_fault()? {
                Some(why) if failures + 1 == FAILURES_MAX => {
                    return Err(StepError::Soak(Box::new(why)));
                }
                Some(_) => failures += 1,
                None => failures = 0,
            }
        }
        Ok(())
    }

    /// Why the new version is not healthy now. An error ends the trial at once. The network plays no part.
    fn health_fault(&self) -> Outcome<Option<StepError>> {
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(StepError::Cancelled);
        }
        let release = &self.new.release;
        match self.program.application.as_ref().map(|it| it.verdict(&release.name)) {
            Some(None) => return Ok(Some(StepError::NotConfirmed)),
            Some(Some(Err(why))) => return Err(StepError::Rejected(why)),
            Some(Some(Ok(()))) | None => {}
        }
        let works = match release.kind {
            Kind::Everywhere => self
                .board
                .handle
                .everywhere
                .works(&services::wanted(&self.board.home, &self.new)?)?,
            Kind::Program => {
                self.board.request_snapshot().is_some_and(|snapshot| snapshot.me.is_some())
            }
            Kind::File | Kind::Folder | Kind::Service => true,
        };
        Ok(match works {
            true => self.hook("health", &release.hooks.health, &self.new).err(),
            false => Some(StepError::NotChecked),
        })
    }

    fn roll_back(&self) -> Outcome {
        self.slots.switch_back(self.old.as_ref().map(|old| old.slot))?;
        if self.new.release.kind == Kind::Program {
            self.programs.fail("it was rolled back")?;
        }
        self.tell_application(
            self.old.as_ref().map_or(0, |it| it.release.version),
            &self.slots,
            false,
        );
        let activated = match &self.old {
            Some(old) => self.activate(old),
            // The files from before the first release are back.
            None if self.slots.link.exists() => {
                self.hook("activate", &self.new.release.hooks.activate, &self.new)
            }
            None => Ok(()),
        };
        // The error is only logged: a rollback that never ends would block the release that fixes the fault.
        if let Err(why) = activated {
            tracing::error!(
                "update: {}: the old version is back, but: {why}",
                self.new.release.name
            );
        }
        Ok(())
    }

    pub(super) fn tell_application(&self, version: u64, slots: &Slots, is_trial: bool) {
        if let Some(application) = &self.program.application {
            application.offer(&self.new.release.name, version, slots.link.clone(), is_trial);
        }
    }

    fn activate(&self, version: &Installed) -> Outcome {
        if version.release.kind == Kind::Service && !self.is_overtaken {
            self.run_service(self.slots.path(version.slot).join(&version.release.path))?;
        }
        self.hook("activate", &version.release.hooks.activate, version)
    }

    fn hook(&self, name: &str, script: &str, version: &Installed) -> Outcome {
        if script.is_empty() {
            return Ok(());
        }
        let (slot, mut command) = (self.slots.path(version.slot), Command::new("sh"));
        hedgerow_shim::memory::raise_oom_score_of(&mut command);
        command.args(["-c", script]).current_dir(if slot.is_dir() {
            &slot
        } else {
            &self.board.home
        });
        command
            .env("UPDATE_SLOT", &slot)
            .env("UPDATE_PATH", &self.slots.link)
            .env("HEDGEROW_HOME", &self.board.home);
        self.command(
            &format!("the {name} hook"),
            command.env("UPDATE_VERSION", version.release.version.to_string()),
        )
    }

    #[cfg(not(feature = "orders"))]
    fn describe(&self, _: &Path, _: &Path) -> Outcome {
        Err(StepError::NoOrders)
    }

    #[cfg(not(feature = "orders"))]
    pub(super) fn run_service(&self, _: PathBuf) -> Outcome {
        Err(StepError::NoOrders)
    }

    #[cfg(not(feature = "orders"))]
    pub(super) fn remove_service(&self) -> Outcome {
        Err(StepError::NoOrders)
    }

    fn command(&self, what: &str, command: &mut Command) -> Outcome {
        let result = steps::run(
            command.env_remove("NOTIFY_SOCKET"),
            &self.log(),
            self.deadline(),
            self.cancelled,
        );
        result.map_err(|why| StepError::Command { what: what.to_owned(), why })
    }

    pub(super) fn log(&self) -> PathBuf {
        self.board.home.join(FOLDER).join(format!("{}.log", self.new.release.name))
    }

    pub(super) fn deadline(&self) -> Duration {
        Duration::from_millis(self.new.release.deadline_ms.into())
    }
}
