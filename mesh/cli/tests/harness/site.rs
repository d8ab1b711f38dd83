//! Three boards and a phone on a LAN, with a registry at 127.0.0.1:5000 of each board.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::board::{Board, Ended, Place, finish_within};
use super::machine::skip;
use super::network::Lan;

pub(crate) const PHONE: usize = 3;
/// The compose files and scripts.
pub(crate) const STACKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stacks");
/// Large images and databases need minutes in a debug build.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Site {
    pub(crate) boards: Vec<Board>,
    pub(crate) lan: Lan,
    programs: Vec<Child>,
    place: Place,
}

impl Site {
    /// The LAN and its registries. None if one of the `tools` is missing, with a message.
    pub(crate) fn new(tools: &str) -> Option<Self> {
        let lan = Lan::new(4)?;
        let tools = format!("runc nft docker-registry umoci skopeo busybox curl {tools}");
        let is_missing =
            |tool: &&str| !lan.output(PHONE, &format!("command -v {tool}")).status.success();
        if let Some(tool) = tools.split_whitespace().find(is_missing) {
            skip(&format!("{tool} is not installed"));
            return None;
        }
        let mut site = Self { boards: Vec::new(), lan, programs: Vec::new(), place: Place::new() };
        let settings = json!({
            "version": "0.1",
            "log": { "formatter": "json" },
            "storage": { "filesystem": { "rootdirectory": site.path("registry") } },
            "http": { "addr": "127.0.0.1:5000" },
        });
        fs::write(site.path("registry.yml"), settings.to_string()).unwrap();
        // No command gets the credentials of the person who runs the test.
        fs::write(site.path("config.json"), "{}").unwrap();
        for board in 0..3 {
            site.spawn(board, "registry.log", &["docker-registry", "serve", "registry.yml"]);
            site.sees(board, "curl -s http://127.0.0.1:5000/v2/", "{}");
        }
        Some(site)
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
        for place in 0..3 {
            let mut board = Board::new();
            if let Some(program) = &program {
                board.program = program.into();
            }
            match self.boards.first() {
                None => board.json(&["init", "home"]),
                Some(founder) => board.joins(&founder.ticket()).json(),
            };
            let logins = format!("DOCKER_CONFIG={}", self.place.0.display());
            let through =
                ["env", "HEDGEROW_LOG=info,hedgerow::net::copies::capture=debug", &logins];
            let options = ["--preset", preset, "--listen", listen];
            self.lan.up_through(&mut board, place, &format!("pi-{place}"), &through, &options);
            self.boards.push(board);
        }
        wait("three boards decide", || {
            self.boards[0].status().unwrap()["master"]["voters_up"] == 3
        });
    }

    /// A path in the folder in which all commands run.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.place.0.join(name)
    }

    fn command(&self, place: usize) -> Command {
        let mut command = self.lan.enter(place);
        command.current_dir(&self.place.0).env("DOCKER_CONFIG", &self.place.0);
        command
    }

    /// Starts a program that ends with the site.
    pub(crate) fn spawn(&mut self, place: usize, log: &str, words: &[&str]) {
        let log = File::options().create(true).append(true).open(self.path(log)).unwrap();
        let mut command = self.command(place);
        command.args(words).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.programs.push(command.spawn().unwrap());
    }

    /// Runs a script on the first board, and returns its output.
    pub(crate) fn shell(&self, script: &str) -> String {
        let mut command = self.command(0);
        command.args(["sh", "-ec", script]).env("STACKS", STACKS);
        let ended = finish_within(command, "", TIMEOUT);
        assert_eq!(ended.code, Some(0), "{script}: {ended:?}");
        ended.out
    }

    /// Gives the registry the image `tools`: busybox and these programs of this computer. Its files stay in `tools/bundle`.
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
    pub(crate) fn run(&self, words: &str) -> Ended {
        let Board { program, home, .. } = &self.boards[0];
        let mut command = self.command(0);
        command
            .arg(program)
            .arg("--home")
            .arg(home)
            .args(["-o", "json", "run"])
            .args(words.split(' '));
        finish_within(command, "", TIMEOUT)
    }

    /// Repeats a command until its output contains `wanted`. Returns the output.
    pub(crate) fn sees(&self, place: usize, line: &str, wanted: &str) -> String {
        let mut seen = String::new();
        wait(&format!("`{line}` says {wanted}"), || {
            seen = String::from_utf8_lossy(&self.lan.output(place, line).stdout).into_owned();
            seen.contains(wanted)
        });
        seen
    }

    /// Waits until the standby of the only service is ready. Returns the active and the standby.
    pub(crate) fn protected(&self) -> (usize, usize) {
        let mut seen = Value::Null;
        wait("the service is protected", || {
            seen = self.boards[0].ps()[0].take();
            seen["state"] == "running" && seen["ready"] == true && seen["fill"].is_null()
        });
        let place = |role: &str| seen[role].as_str().unwrap()["pi-".len()..].parse().unwrap();
        (place("active"), place("standby"))
    }

    pub(crate) fn cut_power(&self, place: usize) {
        assert!(self.lan.plug(place, false));
        self.lan.kill_all(place);
    }

    /// Cuts the power of the active when the standby has everything. Returns the address of the standby.
    pub(crate) fn lose_active(&self, service: &str) -> String {
        self.protected();
        self.boards[0].keeps_all(service);
        let (active, standby) = self.protected();
        self.cut_power(active);
        address(standby)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let homes = self.boards.iter().map(|board| board.home.parent().unwrap());
            let mut find = Command::new("find");
            find.arg(&self.place.0)
                .args(homes)
                .args("-maxdepth 5 -type f -name *log -exec tail -v -n 30 {} +".split(' '));
            eprintln!("{}", String::from_utf8_lossy(&find.output().unwrap().stdout));
        }
        (0..3).for_each(|place| self.lan.kill_all(place));
        for program in &mut self.programs {
            let _ = program.wait();
        }
    }
}

pub(crate) fn address(place: usize) -> String {
    format!("192.0.2.{}", place + 1)
}

/// Asks until `condition` is true. Panics after [`TIMEOUT`].
pub(crate) fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        sleep(Duration::from_millis(200));
    }
}
