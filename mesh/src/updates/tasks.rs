//! Carries out one step of an installation.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use hedgerow_replication::vfs::OsVfs;
use hedgerow_updates::steps::{self, Programs, Slots};
use hedgerow_updates::{Installed, Kind, Step, Task};

use super::worker::Board;
use super::{Event, FOLDER, Program, services};

/// The time between two health checks before the first good one, and after it.
const CHECK_SOON: Duration = Duration::from_millis(200);
const CHECK_LATE: Duration = Duration::from_secs(1);
/// So many failed checks in a row end the soak time.
const FAILURES_MAX: u32 = 3;
/// The time that the launcher adds to a trial, for the start and the commit.
const LAUNCH_MS: u64 = 10_000;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

struct Job<'a> {
    board: &'a Board,
    program: &'a Program,
    programs: Programs,
    slots: Slots,
    new: Installed,
    old: Option<Installed>,
    is_overtaken: bool,
    cancelled: &'a AtomicBool,
}

pub(super) fn spawn(
    board: Arc<Board>,
    Task { step, new, old, is_overtaken }: Task,
    cancelled: Arc<AtomicBool>,
) -> io::Result<()> {
    let work = move || {
        // The step waits until the program `hedgerow` runs this board again.
        let Some(program) = &board.program else { return };
        let (name, slots) = (new.release.name.clone(), Slots::of(&board.home, &new.release));
        let programs = Programs::new(&board.home, program.installed.clone());
        let job = Job {
            board: &board,
            program,
            programs,
            slots,
            new,
            old,
            is_overtaken,
            cancelled: &cancelled,
        };
        if step == Step::Trial && job.restarts() {
            return;
        }
        let result = job.run(step).map_err(|error| error.to_string());
        if !(step >= Step::Commit && result.is_ok() && job.restarts()) {
            // An error means that the board has stopped. Its next start repeats the step.
            let _ = board.handle.events.send(Event::Done(name, result));
        }
    };
    thread::Builder::new().name("hedgerow-step".to_owned()).spawn(work).map(drop)
}

impl Job<'_> {
    /// Asks for a restart if another version of the program shall run. That version repeats the step.
    fn restarts(&self) -> bool {
        // The paths do not tell: the running file may have left its slot.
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
            return Err("its kind or path differs from that of the installed version: give the package another name".into());
        }
        if self.old.is_none() {
            if self.new.release.kind == Kind::Program {
                self.programs.forget()?;
            }
            self.slots.vacate()?;
        }
        let staged = self.slots.stage(&OsVfs::new(self.board.home.join(FOLDER))?, &self.new);
        Ok(staged.map_err(|error| {
            format!("cannot write {}: {error}", self.slots.path(self.new.slot).display())
        })?)
    }

    fn preflight(&self) -> Outcome {
        let (release, slot) = (&self.new.release, self.slots.path(self.new.slot));
        match release.kind {
            Kind::Program => {
                // The numbers of releases say nothing about a package that came later.
                let new = self.version("the new program", &slot)?;
                if !new.is_empty()
                    && new < self.version("the installed program", &self.program.installed)?
                {
                    return Err("it is older than the installed program".into());
                }
            }
            Kind::Everywhere => {
                let paths =
                    [slot.join(&release.path), services::spec_path(&self.slots, self.new.slot)];
                self.command(
                    "its service file",
                    self.hedgerow().args(["update", "describe"]).args(paths),
                )?;
                services::wanted(&self.board.home, &self.new)?;
            }
            Kind::File | Kind::Folder | Kind::Service => {}
        }
        self.hook("preflight", &release.hooks.preflight, &self.new)
    }

    /// The numbers in `hedgerow 1.2.3`.
    fn version(&self, what: &str, program: &Path) -> Outcome<Vec<u64>> {
        self.command(what, Command::new(program).arg("--version"))?;
        let said = std::fs::read_to_string(self.log())?;
        let version = said.split_whitespace().nth(1).unwrap_or_default();
        Ok(version.split(['.', '-', '+']).map_while(|it| it.parse().ok()).collect())
    }

    fn trial(&self) -> Outcome {
        let release = &self.new.release;
        if release.kind == Kind::Program && self.programs.due().trial.is_none() {
            return Err(self.programs.failure().into());
        }
        self.activate(&self.new)?;
        let began = Instant::now();
        while let Some(why) = self.health_fault()? {
            if began.elapsed() > self.deadline() {
                return Err(format!("not healthy after {:?}: {why}", self.deadline()).into());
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
                    return Err(format!("during the soak time: {why}").into());
                }
                Some(_) => failures += 1,
                None => failures = 0,
            }
        }
        Ok(())
    }

    /// Why the new version is not healthy now. An error ends the trial at once. The network plays no part.
    fn health_fault(&self) -> Outcome<Option<String>> {
        if self.cancelled.load(Ordering::Relaxed) {
            return Err("the trial was cancelled".into());
        }
        let release = &self.new.release;
        let works = match release.kind {
            Kind::Everywhere => self
                .board
                .handle
                .everywhere
                .works(&services::wanted(&self.board.home, &self.new)?)?,
            Kind::Program => self.board.look().is_some_and(|snapshot| snapshot.me.is_some()),
            Kind::File | Kind::Folder | Kind::Service => true,
        };
        Ok(match works {
            true => self
                .hook("health", &release.hooks.health, &self.new)
                .err()
                .map(|why| why.to_string()),
            false => Some("it has not passed its first check".to_owned()),
        })
    }

    fn roll_back(&self) -> Outcome {
        self.slots.switch_back(self.old.as_ref().map(|old| old.slot))?;
        if self.new.release.kind == Kind::Program {
            self.programs.fail("it was rolled back")?;
        }
        let activated = match &self.old {
            Some(old) => self.activate(old),
            // The files from before the first release are back.
            None if self.slots.link.exists() => {
                self.hook("activate", &self.new.release.hooks.activate, &self.new)
            }
            None => Ok(()),
        };
        // A rollback that never ends would keep out the release that mends the fault.
        if let Err(why) = activated {
            tracing::error!(
                "update: {}: the old version is back, but: {why:?}",
                self.new.release.name
            );
        }
        Ok(())
    }

    fn activate(&self, version: &Installed) -> Outcome {
        if version.release.kind == Kind::Service && !self.is_overtaken {
            let file = self.slots.path(version.slot).join(&version.release.path);
            self.command(
                "hedgerow run",
                self.hedgerow().args(["run", "--update", "move"]).arg(file),
            )?;
        }
        self.hook("activate", &version.release.hooks.activate, version)
    }

    fn hook(&self, name: &str, script: &str, version: &Installed) -> Outcome {
        if script.is_empty() {
            return Ok(());
        }
        let (slot, mut command) = (self.slots.path(version.slot), Command::new("sh"));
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

    fn hedgerow(&self) -> Command {
        let mut command = Command::new(&self.program.running);
        command.arg("--home").arg(&self.board.home);
        command
    }

    fn command(&self, what: &str, command: &mut Command) -> Outcome {
        let result = steps::run(
            command.env_remove("NOTIFY_SOCKET"),
            &self.log(),
            self.deadline(),
            self.cancelled,
        );
        Ok(result.map_err(|why| format!("{what}: {why}"))?)
    }

    fn log(&self) -> PathBuf {
        self.board.home.join(FOLDER).join(format!("{}.log", self.new.release.name))
    }

    fn deadline(&self) -> Duration {
        Duration::from_millis(self.new.release.deadline_ms.into())
    }
}
