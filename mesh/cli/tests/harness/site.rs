//! Three boards and a client host (`PHONE`) on a LAN, with a registry at 127.0.0.1:5000 of each board.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use hedgerow_testkit::{
    Board, Lan, Outcome, Running, TempDir, board_number, finish_within, has_programs, temp_dir,
    until_some_within, until_within,
};
use serde_json::Value;

use super::program::HEDGEROW;
use super::registry::start_registries;

pub(crate) const PHONE: usize = 3;
/// The compose files and scripts.
pub(crate) const STACKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stacks");
/// Large images and databases need minutes in a debug build.
pub(crate) const SLOW_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Site {
    pub(crate) boards: Vec<Board>,
    pub(crate) lan: Lan,
    programs: Vec<Running>,
    dir: TempDir,
}

impl Site {
    /// The LAN and its registries. Skips the test if one of the `tools` is missing.
    pub(crate) fn new(tools: &str) -> Option<Self> {
        let lan = Lan::new(4)?;
        let tools = format!("runc nft docker-registry umoci skopeo busybox curl {tools}");
        has_programs(&Vec::from_iter(tools.split_whitespace())).then_some(())?;
        let dir = temp_dir();
        // No command gets the credentials of the person who runs the test.
        fs::write(dir.path().join("config.json"), "{}").unwrap();
        Some(Self { boards: Vec::new(), programs: start_registries(&lan, dir.path()), lan, dir })
    }

    /// Starts the boards. The variable `HEDGEROW_PROGRAM` can name another build of the program.
    pub(crate) fn start(&mut self, preset: &str) {
        self.start_program(preset, "/ip4/0.0.0.0/tcp/0", std::env::var_os("HEDGEROW_PROGRAM"));
    }

    /// Starts the boards with this build of the program. None: the one that is tested.
    pub(crate) fn start_program(
        &mut self,
        preset: &str,
        listen: &str,
        program: Option<std::ffi::OsString>,
    ) {
        let logins = format!("DOCKER_CONFIG={}", self.dir.path().display());
        let wrapper = ["env", "HEDGEROW_LOG=info,hedgerow_copies::storage::capture=debug", &logins];
        let program = program.unwrap_or(HEDGEROW.into());
        self.boards = self.lan.mesh_through(program, preset, &wrapper, &["--listen", listen]);
    }

    /// A path in the folder in which all commands run.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, host: usize) -> Command {
        let mut command = self.lan.enter(host);
        command.current_dir(self.dir.path()).env("DOCKER_CONFIG", self.dir.path());
        command
    }

    /// Starts a program that is killed when the site is dropped.
    pub(crate) fn spawn(&mut self, host: usize, log: &str, args: &[&str]) {
        let log = File::options().create(true).append(true).open(self.path(log)).unwrap();
        let mut command = self.command(host);
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.programs.push(Running(command.spawn().unwrap()));
    }

    /// Runs a script on the first board, and returns its output.
    pub(crate) fn shell(&self, script: &str) -> String {
        let mut command = self.command(0);
        command.args(["sh", "-ec", script]).env("STACKS", STACKS);
        let outcome = finish_within(command, "", SLOW_TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{script}: {outcome:?}");
        outcome.out
    }

    /// Pushes the image `tools` to the registry: busybox and these programs of this computer. The image's files stay in
    /// `tools/bundle`.
    pub(crate) fn push_tools(&self, programs: &str) {
        self.shell(&format!(
            r#""$STACKS/../system/containers/image.sh" tools 127.0.0.1:5000/tools {programs}"#
        ));
    }

    pub(crate) fn push(&self, layout: &Path, name: &str) {
        let from = format!("'oci:{}:{name}'", layout.display());
        self.shell(&format!(
            "skopeo copy --dest-tls-verify=false {from} docker://127.0.0.1:5000/{name}"
        ));
    }

    /// `hedgerow run` on the first board.
    pub(crate) fn run(&self, args: &str) -> Outcome {
        let Board { program, home, .. } = &self.boards[0];
        let mut command = self.command(0);
        command
            .arg(program)
            .arg("--home")
            .arg(home)
            .args(["-o", "json", "run"])
            .args(args.split(' '));
        finish_within(command, "", SLOW_TIMEOUT)
    }

    /// Repeats a command until its output contains `wanted`. Returns the output.
    pub(crate) fn poll(&self, host: usize, line: &str, wanted: &str) -> String {
        until_some_within(&format!("`{line}` says {wanted}"), SLOW_TIMEOUT, || {
            let output = String::from_utf8_lossy(&self.lan.output(host, line).stdout).into_owned();
            output.contains(wanted).then_some(output)
        })
    }

    /// Waits until the standby of the only service is ready. Returns the active and the standby.
    pub(crate) fn protected(&self) -> (usize, usize) {
        let mut row = Value::Null;
        until_within("the service is protected", SLOW_TIMEOUT, || {
            row = self.boards[0].ps()[0].take();
            row["state"] == "running" && row["ready"] == true && row["fill"].is_null()
        });
        (board_number(&row["active"]), board_number(&row["standby"]))
    }

    /// Unplugs a board and kills its processes. Unlike in a power cut, its unsynced data remains.
    pub(crate) fn crash(&self, host: usize) {
        assert!(self.lan.plug(host, false));
        self.lan.kill_all(host);
    }

    /// Waits until the standby has all data, and crashes the active board. Returns the address of the standby.
    pub(crate) fn lose_active(&self, service: &str) -> String {
        self.protected();
        self.boards[0].sync_standby(service);
        let (active, standby) = self.protected();
        self.crash(active);
        address(standby)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let homes = self.boards.iter().map(|board| board.home.parent().unwrap());
            let mut find = Command::new("find");
            find.arg(self.dir.path())
                .args(homes)
                .args("-maxdepth 5 -type f -name *log -exec tail -v -n 30 {} +".split(' '));
            eprintln!("{}", String::from_utf8_lossy(&find.output().unwrap().stdout));
        }
        (0..3).for_each(|host| self.lan.kill_all(host));
    }
}

pub(crate) fn address(host: usize) -> String {
    Lan::address(host)
}
