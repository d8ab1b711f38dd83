//! A copy of the workspace below the target folder, which is mutated, built and run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};

use super::detection::Detection;
use super::limited::{self, Ended};
use super::mutants::{self, Mutant, SWITCH};

/// Only a run with an endless loop reaches this timeout.
pub(super) const RUN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The exit code of a Rust program that panicked.
const PANICKED: i32 = 101;

/// A copy of the workspace that may be mutated.
pub(super) struct Copy {
    folder: PathBuf,
    target: PathBuf,
    /// Whether the core checks its own assertions and overflows, as in a debug build.
    asserts: bool,
    _lock: File,
}

impl Drop for Copy {
    fn drop(&mut self) {
        // The next run removes what is left.
        let _removed_or_not = fs::remove_dir_all(&self.folder);
    }
}

impl Copy {
    pub(super) fn new(root: &Path) -> Result<Self> {
        let target =
            std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
        let target = std::path::absolute(target.join("exam"))?;
        fs::create_dir_all(&target)?;
        let lock = File::create(target.join("lock"))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).with_context(|| {
            format!(
                "another exam uses {}: give this one another CARGO_TARGET_DIR",
                target.display()
            )
        })?;
        // The path is the same in each run, so the compiler can reuse its work on the code that has not changed.
        let folder = target.join("source");
        if folder.exists() {
            fs::remove_dir_all(&folder)
                .with_context(|| format!("cannot remove {}", folder.display()))?;
        }
        let listed = checked(Command::new("git").args(["ls-files", "-z"]).current_dir(root))?;
        for name in listed.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let name = std::str::from_utf8(name).context("a file name that is not UTF-8")?;
            let (from, to) = (root.join(name), folder.join(name));
            if !from.is_file() {
                continue;
            }
            let parent = to.parent().context("a file without a folder")?;
            fs::create_dir_all(parent)?;
            fs::copy(&from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
        }
        Ok(Self { folder, target, asserts: false, _lock: lock })
    }

    /// The same, with a core that checks its own assertions.
    pub(super) fn asserting(root: &Path) -> Result<Self> {
        let mut copy = Self::new(root)?;
        copy.asserts = true;
        Ok(copy)
    }

    /// Puts a switch for each mutant into the copy.
    pub(super) fn switch(&self, mutants: &BTreeMap<String, Mutant>) -> Result<()> {
        for (file, text) in mutants::switched(&self.folder, mutants)? {
            fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(())
    }

    /// The folder of the copy. Files in it are deleted with the copy.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Applies a patch to the copy, or reverts it.
    pub(super) fn apply(&self, patch: &Path, reverse: bool) -> Result<()> {
        let mut git = Command::new("git");
        git.args(["apply", "--unidiff-zero"]).args(reverse.then_some("--reverse")).arg(patch);
        // Outside of any repository, so that paths are taken as they are.
        git.current_dir(&self.folder).env("GIT_CEILING_DIRECTORIES", &self.target);
        let advice = "create it again against the present code";
        checked(&mut git).map(drop).with_context(|| format!("{}: {advice}", patch.display()))
    }

    pub(super) fn build(&self) -> Result<()> {
        let mut cargo = self.cargo();
        cargo.args(["build", "--quiet", "--release", "-p", "hedgerow-netsim", "--bin", "netsim"]);
        checked(&mut cargo).map(drop)
    }

    /// Builds the unit tests of the core, and returns the path of the executable. None: they do not compile.
    pub(super) fn build_tests(&self) -> Result<Option<PathBuf>> {
        let mut cargo = self.cargo();
        cargo.args(["test", "--no-run", "--quiet", "--release", "--message-format", "json"]);
        cargo.args(["-p", "hedgerow-core", "--lib"]);
        let output = cargo.output().context("cannot run cargo")?;
        if !output.status.success() {
            let why = stderr_text(&output);
            ensure!(why.contains("could not compile"), "cannot build the unit tests: {why}");
            return Ok(None);
        }
        let built = String::from_utf8_lossy(&output.stdout);
        let built = built.lines().rev().find_map(|line| {
            let message: serde_json::Value = serde_json::from_str(line).ok()?;
            message["executable"].as_str().map(PathBuf::from)
        });
        Ok(Some(built.context("cargo does not say where the unit tests are")?))
    }

    fn cargo(&self) -> Command {
        let mut cargo = Command::new("cargo");
        cargo
            .current_dir(&self.folder)
            .env("CARGO_TARGET_DIR", &self.target)
            // Build time matters more here than run time.
            .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
            .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "256")
            .env("CARGO_INCREMENTAL", "1")
            .env("RUSTFLAGS", "-Awarnings");
        // These crates have their own level in the profile, which the variable does not override.
        for name in ["core", "netsim", "replication", "volume"] {
            cargo.arg(format!("--config=profile.release.package.hedgerow-{name}.opt-level=1"));
        }

        if self.asserts {
            for check in ["debug-assertions", "overflow-checks"] {
                // Only for the core, so that no other dependency is rebuilt.
                cargo.args([
                    "--config",
                    &format!("profile.release.package.hedgerow-core.{check}=true"),
                ]);
            }
        }
        cargo
    }

    /// What `netsim shrink` printed about a failure.
    pub(super) fn shrink(&self, mutant: &str, replay: &str, budget: &str) -> Result<String> {
        let mut command = Command::new(self.netsim());
        command.args(["shrink", replay, "--budget", budget]).current_dir(&self.folder);
        command.env(SWITCH, mutant);
        Ok(String::from_utf8_lossy(&command.output()?.stdout).into_owned())
    }

    /// Saves the present build as the reference without mutants.
    pub(super) fn keep_unbroken(&self) -> Result<()> {
        let (from, to) = (self.netsim(), self.folder.join("unbroken"));
        fs::copy(&from, &to).map(drop).with_context(|| format!("cannot copy {}", from.display()))
    }

    /// Runs the built netsim, and returns its failure, if any. Exceeding `timeout` is a failure. `mutant` names the
    /// mutant to switch on.
    pub(super) fn detect(
        &self,
        mutant: Option<&str>,
        arguments: &[String],
        timeout: Duration,
    ) -> Result<Option<Detection>> {
        self.detect_with(&self.netsim(), mutant, arguments, timeout)
    }

    /// The failure of the reference build with these arguments, if any.
    pub(super) fn unbroken_failure(&self, arguments: &[String]) -> Result<Option<Detection>> {
        self.detect_with(&self.folder.join("unbroken"), None, arguments, RUN_TIMEOUT)
    }

    /// Which unit test of the core fails, if one does.
    pub(super) fn failing_test(
        &self,
        tests: &Path,
        mutant: Option<&str>,
        timeout: Duration,
    ) -> Result<Option<String>> {
        Ok(match limited::run(tests, &[], mutant, &self.folder, timeout)? {
            Ended::Exited { code: Some(0), .. } => None,
            Ended::Exited { stdout, .. } => {
                let failed = stdout.lines().find_map(|line| {
                    line.strip_prefix("test ")?.strip_suffix(" ... FAILED").map(str::to_owned)
                });
                Some(failed.unwrap_or_else(|| "all: they ended early".to_owned()))
            }
            Ended::TimedOut => Some("timeout".to_owned()),
        })
    }

    /// The names of the scenarios in `netsim/scenarios`, in order.
    pub(super) fn scenarios(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.folder.join("netsim/scenarios"))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "toml") {
                names.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
            }
        }
        names.sort();
        Ok(names)
    }

    fn netsim(&self) -> PathBuf {
        self.target.join("release/netsim")
    }

    fn detect_with(
        &self,
        netsim: &Path,
        mutant: Option<&str>,
        arguments: &[String],
        timeout: Duration,
    ) -> Result<Option<Detection>> {
        let (code, stdout, stderr) =
            match limited::run(netsim, arguments, mutant, &self.folder, timeout)? {
                Ended::TimedOut => return Ok(Some(Detection::of("timeout"))),
                Ended::Exited { code, stdout, stderr } => (code, stdout, stderr),
            };
        match code {
            Some(0) => Ok(None),
            Some(1) => Ok(Some(Detection::read(arguments, &stdout))),
            Some(PANICKED) => Ok(Some(Detection::of("panic"))),
            None => Ok(Some(Detection::of("killed-by-a-signal"))),
            Some(_) => bail!("`netsim {}` could not run: {stderr}", arguments.join(" ")),
        }
    }
}

pub(super) fn checked(command: &mut Command) -> Result<Output> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} failed: {}", stderr_text(&output));
    }
    Ok(output)
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().to_owned()
}
