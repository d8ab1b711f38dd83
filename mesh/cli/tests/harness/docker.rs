//! A real Docker engine on a host of a [`Lan`], with Compose.
//!
//! The engine has its own socket, files, mounts and processes, which are all removed when the test ends. No other
//! engine is ever contacted. The engine's programs are those that `.ci/setup` has unpacked into the CI cache, whatever
//! else is installed.
//!
//! To run it by hand, as root:
//!
//! ```sh
//! CI=true .ci/setup
//! unshare --net --mount --pid --fork --mount-proc bash     # leaving this shell ends the engine
//! export PATH=~/.cache/hedgerow/docker/bin:$PATH DOCKER_HOST=unix:///run/test/docker.sock
//! sleep infinity | mesh/cli/tests/harness/dockerd.sh /run/test by-hand &
//! docker info && docker-compose up
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hedgerow_testkit::{Lan, Outcome, TempDir, finish, finish_within, skip, temp_dir, until};

/// The engine makes networks one after the other, and each takes dozens of calls of iptables.
const TIMEOUT: Duration = Duration::from_secs(240);

/// A running engine.
pub(crate) struct Docker {
    engine: Child,
    programs: PathBuf,
    /// The name of the control group of its containers.
    group: String,
    dir: TempDir,
}

impl Docker {
    /// Starts an engine in the network of this host. Skips the test if it is not installed.
    pub(crate) fn start(lan: &Lan, host: usize) -> Option<Self> {
        Self::start_through(lan, host, &[])
    }

    /// Like `start`, but through `wrapper`: a program with its arguments.
    pub(crate) fn start_through(lan: &Lan, host: usize, wrapper: &[&str]) -> Option<Self> {
        let Some(programs) = programs() else {
            skip("the Docker engine for tests is not installed (as root: CI=true .ci/setup)");
            return None;
        };
        let dir = temp_dir();
        let group = format!("docker-of-{}", dir.path().file_name().unwrap().display());
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let mut command = lan.enter(host);
        command.args(wrapper).args(["unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/dockerd.sh"));
        command.arg(dir.path()).arg(&group).env("PATH", path_with(&programs));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
        let mut docker = Self { engine: command.spawn().unwrap(), programs, group, dir };
        until("the Docker engine answers", || {
            assert!(docker.engine.try_wait().unwrap().is_none(), "{}", docker.log());
            docker.dir.path().join("docker.sock").exists()
                && finish(docker.command(&["version"]), "").code == Some(0)
        });
        Some(docker)
    }

    /// Sets the environment of a command, so that the command finds `docker` and `docker-compose`, and uses only this
    /// engine.
    pub(crate) fn set_env(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os() {
            if ["DOCKER_", "COMPOSE_"].iter().any(|it| name.to_string_lossy().starts_with(it)) {
                command.env_remove(name);
            }
        }
        command.env("PATH", path_with(&self.programs)).env("DOCKER_CONFIG", self.dir.path());
        command.env("DOCKER_HOST", format!("unix://{}/docker.sock", self.dir.path().display()));
    }

    /// `docker` with these arguments.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join("docker"));
        self.set_env(command.args(args));
        command
    }

    /// Runs `docker`, which must succeed, and returns its output.
    pub(crate) fn run(&self, args: &[&str]) -> String {
        self.run_checked(self.command(args)).out
    }

    /// Runs `docker compose` for this file. It must succeed.
    pub(crate) fn compose(&self, file: &Path, args: &[&str]) -> Outcome {
        let mut command = Command::new(self.programs.join("docker-compose"));
        self.set_env(command.arg("--file").arg(file).args(args));
        self.run_checked(command)
    }

    /// What the engine has logged.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn run_checked(&self, command: Command) -> Outcome {
        let line = format!("{command:?}");
        let outcome = finish_within(command, "", TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        // `wait` closes the standard input of `dockerd.sh`, which then exits. The kernel kills all other processes of
        // the engine before `wait` returns.
        let _ = self.engine.wait();
        let root = Path::new("/sys/fs/cgroup");
        let controllers = fs::read_dir(root).into_iter().flatten().flatten().map(|it| it.path());
        for group in controllers.chain([root.to_owned()]).map(|it| it.join(&self.group)) {
            for container in fs::read_dir(&group).into_iter().flatten().flatten() {
                let _ = fs::remove_dir(container.path());
            }
            let _ = fs::remove_dir(group);
        }
    }
}

/// The folder in which `.ci/setup` has put the programs.
fn programs() -> Option<PathBuf> {
    super::machine::cached("docker/bin").filter(|it| it.join("docker-compose").exists())
}

fn path_with(programs: &Path) -> String {
    format!("{}:{}:/usr/sbin:/sbin", programs.display(), std::env::var("PATH").unwrap_or_default())
}
