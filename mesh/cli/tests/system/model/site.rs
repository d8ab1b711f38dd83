//! The boards, a registry, and an operator's folder that no power cut affects.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use hedgerow_testkit::{
    Hardware, Lan, Running, TempDir, Unflushed, WeakMesh, finish_within, has_programs, skip,
    temp_dir,
};
use serde_json::{Value, json};

use super::scripts;
use crate::harness::program::HEDGEROW;

/// Ends a command or a wait that hangs.
pub(super) const TIMEOUT: Duration = Duration::from_secs(240);
/// A board fetches an image only if about 70 MB are free, so a tenth of the card must be more than that.
const TIGHT_CARD_BYTES: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cards {
    /// The cards are nearly empty, and the services have only files with markers. That needs the least processor time.
    Roomy,
    /// The cards are small and mostly full. The services also have photos and a database.
    Tight,
}

pub(super) struct Site {
    pub(super) cards: Cards,
    _registry: Running,
    mesh: WeakMesh,
    folder: TempDir,
    /// The boards without power.
    pub(super) off: BTreeSet<usize>,
    /// The environment of the scripts.
    variables: BTreeMap<String, String>,
    /// What each board has logged before its last power cut.
    earlier_logs: Vec<String>,
}

impl Site {
    /// Moves this thread to the host of the clients. Skips the test if this computer cannot run it.
    pub(super) fn new(boards: usize, cards: Cards) -> Option<Self> {
        let program = env::var("HEDGEROW_PROGRAM").unwrap_or_else(|_| HEDGEROW.to_owned());
        let mut hardware = Hardware::default();
        if cards == Cards::Tight {
            has_programs(&["sqlite3", "debugfs"]).then_some(())?;
            hardware.card_bytes = TIGHT_CARD_BYTES;
        }
        let mesh = WeakMesh::new(&program, &vec![hardware; boards])?;
        hedgerow_files::check().inspect_err(|reason| skip(reason)).ok()?;
        let programs =
            ["runc", "nft", "umoci", "skopeo", "docker-registry", "busybox", "curl", "jq"];
        has_programs(&programs).then_some(())?;
        mesh.lan.go_to(boards);
        let (folder, address) = (temp_dir(), format!("{}:5000", Lan::address(boards)));
        let mut site = Self {
            cards,
            _registry: start_registry(&folder, &address),
            mesh,
            folder,
            off: BTreeSet::new(),
            variables: BTreeMap::new(),
            earlier_logs: vec![String::new(); boards],
        };
        site.set("PROGRAM", &program);
        site.set("CARDS", &format!("{cards:?}"));
        site.set("REGISTRY", &address);
        site.set("BOARDS", &Vec::from_iter((0..boards).map(board_name)).join(" "));
        Some(site)
    }

    /// Forms the mesh, and runs the services.
    pub(super) fn start(&mut self) {
        self.on_each_board("write_settings");
        self.mesh.start(&[]);
        self.on_each_board("share_keys");
        self.shell("run_services");
    }

    pub(super) fn boards(&self) -> usize {
        self.mesh.boards.len()
    }

    pub(super) fn set(&mut self, variable: &str, value: &str) {
        self.variables.insert(variable.to_owned(), value.to_owned());
    }

    /// The board on which the operator works: `$HERE`, or another one if that has no power.
    pub(super) fn here(&self) -> Option<usize> {
        let wanted = board_index(&self.variables["HERE"]);
        [wanted].into_iter().chain(0..self.boards()).find(|it| !self.off.contains(it))
    }

    /// Null if the board does not answer.
    pub(super) fn status(&self, board: usize) -> Value {
        self.mesh.boards[board].status().unwrap_or_default()
    }

    /// A command for a script that can use the functions of `operator.sh`.
    pub(super) fn command(&self, script: &str) -> Command {
        let board = self.here().map(|it| &self.mesh.boards[it]);
        let mut command = board.map_or_else(|| Command::new("bash"), |it| it.enter("bash"));
        command.args(["-c", &format!(". \"$SCRIPTS/operator.sh\"; {script}")]);
        command.envs(&self.variables).env("SCRIPTS", scripts());
        command.envs(board.map(|it| ("HEDGEROW_HOME", &it.home)));
        command.envs(self.here().map(|it| ("HERE", board_name(it))));
        command.current_dir(self.folder.path());
        command
    }

    /// Runs a script that must succeed, and returns its output.
    pub(super) fn shell(&self, script: &str) -> String {
        let outcome = finish_within(self.command(script), "", TIMEOUT);
        assert!(outcome.code == Some(0), "`{script}` failed:\n{}{}", outcome.out, outcome.err);
        outcome.out
    }

    pub(super) fn cut_power(&mut self, boards: &[usize], unflushed: Unflushed) {
        self.mesh.cut_power(boards, unflushed);
        self.off.extend(boards);
    }

    /// Boots those of the boards that are off. Without `has_network`, their cables are pulled.
    pub(super) fn boot(&mut self, boards: &[usize], has_network: bool) {
        for &board in boards {
            if self.off.remove(&board) {
                self.earlier_logs[board] += &(self.mesh.boards[board].log() + "(power cut)\n");
                self.mesh.power_on(board);
                assert!(self.mesh.lan.plug(board, has_network));
                self.mesh.up(board);
            }
        }
    }

    pub(super) fn plug_in(&self, board: usize) {
        assert!(self.mesh.lan.plug(board, true));
    }

    /// What a board has logged since its last boot.
    pub(super) fn log(&self, board: usize) -> String {
        self.mesh.boards[board].log()
    }

    pub(super) fn print_logs(&self) {
        for (index, board) in self.mesh.boards.iter().enumerate() {
            println!("--- log of pi-{index}\n{}{}", self.earlier_logs[index], board.log());
            println!("--- status of pi-{index}\n{}", self.status(index));
        }
        println!("{}", finish_within(self.command("describe 2>&1"), "", TIMEOUT).out);
    }

    fn on_each_board(&mut self, script: &str) {
        for board in 0..self.boards() {
            self.set("HERE", &board_name(board));
            self.shell(script);
        }
    }
}

pub(super) fn board_name(index: usize) -> String {
    format!("pi-{index}")
}

pub(super) fn board_index(name: &str) -> usize {
    let index = name.strip_prefix("pi-").and_then(|it| it.parse().ok());
    index.unwrap_or_else(|| panic!("`{name}` is not a board"))
}

fn start_registry(folder: &TempDir, address: &str) -> Running {
    let storage = json!({ "filesystem": { "rootdirectory": folder.path().join("registry") } });
    let settings = json!({ "version": "0.1", "storage": storage, "http": { "addr": address } });
    let file = folder.path().join("registry.yml");
    fs::write(&file, settings.to_string()).unwrap();
    let mut command = Command::new("docker-registry");
    command.arg("serve").arg(file).stdout(Stdio::null()).stderr(Stdio::null());
    Running(command.spawn().unwrap())
}
