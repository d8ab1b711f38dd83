//! Boards that run containers, with a registry and an image.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{
    Board, Lan, Outcome, Running, TempDir, board_number, finish, form_mesh, has_programs, temp_dir,
    until,
};
use serde_json::Value;

use super::program::HEDGEROW;
use super::registry::start_registries;

pub(crate) const PHONE: usize = 3;

/// A home network: three boards with an image registry each, and the client host `PHONE`.
pub(crate) struct Home {
    pub(crate) lan: Lan,
    pub(crate) boards: Vec<Board>,
    _registries: Vec<Running>,
    pub(crate) dir: TempDir,
}

impl Home {
    /// Starts the boards. Skips the test if they cannot run here, or if one of the additional `programs` is missing.
    /// The image has busybox, and also mosquitto or dnsmasq if `programs` names it.
    pub(crate) fn new(preset: &str, programs: &str) -> Option<Self> {
        Self::with_wrapper(preset, programs, &[])
    }

    /// Like `new`, but the boards see only cgroup v2, as most real boards do, whatever this computer has.
    pub(crate) fn with_cgroup_2(preset: &str, programs: &str) -> Option<Self> {
        let mount =
            r#"umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@""#;
        Self::with_wrapper(preset, programs, &["unshare", "--mount", "sh", "-c", mount, "sh"])
    }

    pub(crate) fn with_wrapper(preset: &str, programs: &str, wrapper: &[&str]) -> Option<Self> {
        let options = ["--listen", "/ip4/0.0.0.0/tcp/0"];
        Self::with_boards(programs, |lan| lan.mesh_through(HEDGEROW, preset, wrapper, &options))
    }

    /// Like `new`, with only the first board.
    pub(crate) fn with_one_board(preset: &str) -> Option<Self> {
        Self::with_one_board_through(preset, &[])
    }

    /// Like `with_one_board`, through `wrapper`: a program with its arguments.
    pub(crate) fn with_one_board_through(preset: &str, wrapper: &[&str]) -> Option<Self> {
        let options = ["--preset", preset, "--listen", "/ip4/0.0.0.0/tcp/0"];
        Self::with_boards("", |lan| {
            form_mesh(HEDGEROW, 1, |board, host| {
                lan.up_through(board, host, "pi-0", wrapper, &options)
            })
        })
    }

    fn with_boards(programs: &str, start: impl FnOnce(&Lan) -> Vec<Board>) -> Option<Self> {
        let lan = Lan::new(4)?;
        let tools = format!("runc nft docker-registry umoci skopeo busybox curl {programs}");
        has_programs(&Vec::from_iter(tools.split_whitespace())).then_some(())?;
        let dir = temp_dir();
        let registries = start_registries(&lan, dir.path());
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh");
        let folder = dir.path().join("image");
        let broker = ["mosquitto", "dnsmasq"].into_iter().find(|it| programs.contains(it));
        let broker = broker.unwrap_or_default();
        let make = format!("{script} {} 127.0.0.1:5000/mosquitto:2 {broker}", folder.display());
        lan.shell(0, &make);
        let boards = start(&lan);
        Some(Self { lan, boards, _registries: registries, dir })
    }

    /// Saves a file under this name and runs it. `options` follow on the command line.
    pub(crate) fn try_run(&self, name: &str, text: &str, options: &[&str]) -> Outcome {
        let file = self.dir.path().join(name);
        fs::write(&file, text).unwrap();
        let mut run = self.command_run();
        run.arg(file).args(options);
        finish(run, "")
    }

    /// `hedgerow run` on the first board. The command must reach the registry, too.
    pub(crate) fn command_run(&self) -> Command {
        let mut run = self.lan.enter(0);
        run.arg(&self.boards[0].program).arg("--home").arg(&self.boards[0].home);
        run.args(["-o", "json", "run"]);
        run
    }

    /// Like `try_run`, but the command must succeed. Waits until the service has a ready standby.
    pub(crate) fn run(&self, name: &str, text: &str, options: &[&str]) {
        self.try_run(name, text, options).json();
        self.until(0, "it is protected", |it| it["ready"] == true);
    }

    /// Waits until the service's row in `ps` on this board meets the condition.
    pub(crate) fn until(&self, board: usize, what: &str, condition: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        until(what, || {
            let service = self.service(board);
            if std::mem::replace(&mut last, service["why"].clone()) != last {
                println!("{what}? {last}");
            }
            condition(&service)
        });
    }

    pub(crate) fn until_why(&self, board: usize, text: &str) {
        self.until(board, text, |it| it["why"].as_str().unwrap_or_default().contains(text));
    }

    /// A page of the service, through this board. Empty if there is none.
    pub(crate) fn page(&self, board: usize, path: &str) -> String {
        let url = format!("http://192.0.2.{}:8080/{path}", board + 1);
        String::from_utf8(self.lan.output(PHONE, &format!("curl -sf -m 12 {url}")).stdout).unwrap()
    }

    /// Kills and unplugs the service's board. Returns the standby.
    pub(crate) fn kill_active(&self) -> usize {
        let (active, standby) = (self.active(), self.board_of(0, "standby"));
        self.lan.kill_all(active);
        assert!(self.lan.plug(active, false));
        standby
    }

    /// The only service, as a board sees it.
    pub(crate) fn service(&self, board: usize) -> Value {
        self.boards[board].ps()[0].clone()
    }

    pub(crate) fn active(&self) -> usize {
        self.board_of(0, "active")
    }

    /// The board with this role, as a board sees it.
    pub(crate) fn board_of(&self, board: usize, role: &str) -> usize {
        board_number(&self.service(board)[role])
    }
}
