//! A board: a data folder, and the real program that runs on it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{
    Outcome, Running, TIMEOUT, TempDir, finish, temp_dir, until, until_some, without_settings,
};

/// A data folder and, while it runs, its daemon.
pub struct Board {
    /// The data folder.
    pub home: PathBuf,
    /// The program that the board runs.
    pub program: PathBuf,
    /// The program that [`Board::new`] got. Guests and clients run it, also if this board runs an earlier release.
    default_program: PathBuf,
    /// The daemon. It is killed when the board is dropped.
    pub daemon: Option<Child>,
    /// A program with arguments that starts each command inside a board of a `WeakMesh`. Empty for other boards.
    pub(crate) wrapper: Vec<String>,
    log: PathBuf,
    pub(crate) dir: TempDir,
}

impl Board {
    /// A board that is in no mesh yet. Its data folder is temporary.
    pub fn new(program: impl AsRef<Path>) -> Self {
        let (dir, program) = (temp_dir(), program.as_ref().to_owned());
        let (home, log) = (dir.path().join("board"), dir.path().join("log"));
        Self {
            home,
            default_program: program.clone(),
            program,
            daemon: None,
            wrapper: Vec::new(),
            log,
            dir,
        }
    }

    /// A board whose data folder belongs to another value, which removes it.
    pub fn at(program: impl AsRef<Path>, home: PathBuf) -> Self {
        let mut board = Self::new(program);
        board.home = home;
        board
    }

    /// A board that has created the mesh `home`. Its daemon does not run yet.
    pub fn initialized(program: impl AsRef<Path>) -> Self {
        let board = Self::new(program);
        board.json(&["init", "home"]);
        board
    }

    /// A board that has joined with a new ticket of `member`. Its daemon does not run yet.
    pub fn invited_by(member: &Self) -> Self {
        let board = Self::new(&member.default_program);
        board.join(&member.ticket());
        board
    }

    /// Creates a mesh, and starts its first board.
    pub fn founder(program: impl AsRef<Path>) -> Self {
        let mut board = Self::initialized(program);
        board.up("founder");
        board
    }

    /// A running board that joined through `founder`.
    pub fn joined(founder: &Self, name: &str) -> Self {
        let mut board = Self::invited_by(founder);
        board.up(name);
        until("both see both up", || {
            [founder, &board].iter().all(|b| b.status().is_some_and(|status| status["up"] == 2))
        });
        board
    }

    /// The folder of a client (an operator's computer without a daemon) that has joined with a ticket of this board.
    pub fn client(&self) -> Self {
        let client = Self::new(&self.default_program);
        client.json(&["join", "--client", &self.operator_ticket()]);
        client
    }

    /// A new ticket for an operator.
    pub fn operator_ticket(&self) -> String {
        self.json(&["ticket", "new", "--role", "operator"])["ticket"].as_str().unwrap().to_owned()
    }

    /// A new ticket for a board.
    pub fn ticket(&self) -> String {
        self.json(&["ticket", "new"])["ticket"].as_str().unwrap().to_owned()
    }

    /// Runs `join`, which must succeed.
    pub fn join(&self, ticket: &str) -> Outcome {
        let outcome = finish(self.command(&["join", "-", "-o", "json"]), ticket);
        outcome.json();
        outcome
    }

    /// Joins the mesh of the running board `founder`. With None, creates the mesh `home`.
    pub fn init_or_join(&self, founder: Option<&Self>) {
        match founder {
            None => drop(self.json(&["init", "home"])),
            Some(founder) => drop(self.join(&founder.ticket())),
        }
    }

    /// A command for any program. In a `WeakMesh`, the program shares the board's memory, network and power.
    pub fn enter(&self, program: impl AsRef<Path>) -> Command {
        let mut line = self.wrapper.iter().map(Path::new).chain([program.as_ref()]);
        let mut command = without_settings(line.next().unwrap());
        command.args(line);
        command
    }

    /// A `hedgerow` command with this board's data folder.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.enter(&self.program);
        command.arg("--home").arg(&self.home).args(args);
        command
    }

    /// Runs a command with output for people.
    pub fn text(&self, args: &[&str]) -> Outcome {
        finish(self.command(args), "")
    }

    /// Runs a command with JSON output. The command may fail.
    pub fn try_json(&self, args: &[&str]) -> Outcome {
        let mut command = self.command(args);
        command.args(["-o", "json"]);
        finish(command, "")
    }

    /// Runs a command that must succeed, and parses its output.
    pub fn json(&self, args: &[&str]) -> Value {
        self.try_json(args).json()
    }

    /// Saves a service file under this name in the data folder, and runs it. The command may fail.
    pub fn try_run(&self, file_name: &str, text: &str) -> Outcome {
        let file = self.home.join(file_name);
        fs::write(&file, text).unwrap();
        self.try_json(&["run", file.to_str().unwrap()])
    }

    /// Like [`Board::try_run`], but the command must succeed.
    pub fn run(&self, file_name: &str, text: &str) -> Value {
        self.try_run(file_name, text).json()
    }

    /// The command to start the daemon, on a port that the system chooses.
    pub fn up_command(&self, name: &str) -> Command {
        let tcp = "/ip4/127.0.0.1/tcp/0";
        self.command(&["up", "--name", name, "--no-mdns", "--listen", tcp, "-o", "json"])
    }

    /// Starts the daemon and waits until it is a member of the mesh.
    pub fn up(&mut self, name: &str) {
        self.up_with(name, &[]);
    }

    /// Like [`Board::up`], with further options of `up`.
    pub fn up_with(&mut self, name: &str, options: &[&str]) {
        let mut command = self.up_command(name);
        command.args(options);
        self.up_as(command);
    }

    /// Starts the daemon with this command and waits until it is a member of the mesh.
    pub fn up_as(&mut self, mut command: Command) {
        self.spawn(command.stdout(Stdio::null()));
        until("the daemon is a member", || {
            let exit = self.daemon.as_mut().unwrap().try_wait().unwrap();
            assert!(exit.is_none(), "{exit:?}: {}", self.log());
            let started = |status: Value| {
                status["view"] != "starting" && status["nodes"][0]["addresses"] != Value::Null
            };
            self.status().is_some_and(started) && !self.home.join("ticket").exists()
        });
        until("it has an address", || !self.own_node()["addresses"].as_array().unwrap().is_empty());
    }

    /// Starts the daemon with this command, and does not wait.
    ///
    /// Tests stall each other, so the preset is `wan`, unless the command has `--preset`, or sets or removes
    /// `HEDGEROW_PRESET`. `HEDGEROW_TEST_PRESET` names another one.
    pub fn spawn(&mut self, command: &mut Command) -> &mut Child {
        if command.get_envs().all(|(name, _)| name != "HEDGEROW_PRESET") {
            let preset = std::env::var_os("HEDGEROW_TEST_PRESET");
            command.env("HEDGEROW_PRESET", preset.unwrap_or("wan".into()));
        }
        let log = fs::File::create(&self.log).unwrap();
        self.daemon.insert(command.stdin(Stdio::null()).stderr(log).spawn().unwrap())
    }

    /// What the daemon has logged since it was last started.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until this board sees a master that can decide.
    #[track_caller]
    pub fn until_master(&self) {
        until("a master is elected", || self.status().unwrap()["master"]["reigns"] == true);
    }

    /// Waits until this board sees three voters up.
    #[track_caller]
    pub fn until_three_voters(&self) {
        until("three boards vote", || self.status().unwrap()["master"]["voters_up"] == 3);
    }

    /// Waits until the standby of a service has everything that the service has written so far.
    pub fn sync_standby(&self, service: &str) {
        self.json(&["checkpoint", service]);
        until("the standby has the checkpoint", || {
            let states = self.states(service)["states"].clone();
            let newest = |is_wanted: &dyn Fn(&Value) -> bool| {
                let wanted = states.as_array().unwrap().iter().filter(|state| is_wanted(state));
                let number =
                    |state: &Value| state["state"].as_str()?.split_once('.')?.1.parse().ok();
                wanted.filter_map(number).max().unwrap_or(0_u64)
            };
            let made = newest(&|state| state["pinned"] == true);
            made > 0 && newest(&|state| state["role"] == "standby") >= made
        });
    }

    /// The board's status. None if no daemon answers. This method and the following methods query the control socket,
    /// which costs far less than a command.
    pub fn status(&self) -> Option<Value> {
        get(&self.home, "/v1/status").map(|body| serde_json::from_str(&body).unwrap())
    }

    /// The instances of all services.
    pub fn ps(&self) -> Value {
        self.view("/v1/status")["workloads"].take()
    }

    /// The row of one instance in [`Board::ps`]. Null if there is none.
    pub fn instance(&self, name: &str) -> Value {
        let rows = self.ps();
        let row = rows.as_array().unwrap().iter().find(|row| row["instance"] == name);
        row.cloned().unwrap_or_default()
    }

    /// The boards of the mesh.
    pub fn nodes(&self) -> Value {
        self.view("/v1/nodes")
    }

    /// The row of this board in [`Board::nodes`].
    pub fn own_node(&self) -> Value {
        let nodes = self.nodes();
        nodes.as_array().unwrap().iter().find(|node| node["me"] == true).unwrap().clone()
    }

    /// The stored states (versions of the data) of a service.
    pub fn states(&self, service: &str) -> Value {
        self.view(&format!("/v1/states/{service}"))
    }

    /// The status of signed updates.
    pub fn updates(&self) -> Value {
        self.view("/v1/updates")
    }

    /// The events so far, as lines of JSON. Empty if no daemon answers.
    pub fn events(&self) -> String {
        get(&self.home, "/v1/events").unwrap_or_default()
    }

    fn view(&self, path: &str) -> Value {
        let body = get(&self.home, path);
        let body = body.unwrap_or_else(|| panic!("no answer to {path}:\n{}", self.log()));
        serde_json::from_str(&body).unwrap()
    }

    /// The node id.
    pub fn id(&self) -> Value {
        self.status().unwrap()["node"].clone()
    }

    /// The state in which this board sees the board with this id.
    pub fn peer_state(&self, id: &Value) -> Option<Value> {
        let status = self.status()?;
        let nodes = status["nodes"].as_array()?;
        nodes.iter().find(|node| node["node"] == *id).map(|node| node["state"].clone())
    }

    /// Sends a signal to the daemon.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.daemon.as_ref().unwrap()), signal).unwrap();
    }

    /// Kills the daemon, if it runs. Its services and its unsynced data remain.
    pub fn kill(&mut self) {
        drop(self.daemon.take().map(Running));
    }

    /// Kills the daemon and waits until it has ended. Unlike [`Board::kill`], it panics if no daemon was started.
    pub fn crash(&mut self) {
        self.signal(Signal::KILL);
        self.wait_exit();
    }

    /// Waits until the daemon has ended and returns its exit code.
    pub fn wait_exit(&mut self) -> Option<i32> {
        let mut daemon = Running(self.daemon.take().unwrap());
        until_some("the daemon ends", || daemon.0.try_wait().unwrap()).code()
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        self.kill();
        let _ = fs::read_link(self.home.join("run/live")).map(fs::remove_dir_all);
        // The mounts of services outlive the daemon, and would keep the folder from being removed.
        let own = format!("{}/board/", self.dir.path().display());
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let targets = mounts.lines().rev().filter_map(|line| line.split(' ').nth(1));
        for target in targets.filter(|target| target.starts_with(&own)) {
            let _ = unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        }
    }
}

/// Forms a mesh of `count` boards. `start` gets each board with its index, and starts the daemon.
pub fn form_mesh(
    program: impl AsRef<Path>,
    count: usize,
    mut start: impl FnMut(&mut Board, usize),
) -> Vec<Board> {
    let mut boards = Vec::new();
    for index in 0..count {
        let mut board = Board::new(&program);
        board.init_or_join(boards.first());
        start(&mut board, index);
        boards.push(board);
    }
    boards
}

/// Waits until each board sees all boards and all voters up. Before that, the mesh may not survive the death of its
/// first board.
#[track_caller]
pub fn until_formed(boards: &[Board]) {
    let voters = if boards.len() < 3 { 1 } else { 3 };
    let is_formed =
        |it: Value| it["up"] == boards.len() && it["master"]["voters_up"].as_u64() >= Some(voters);
    until("all boards and voters are up", || {
        boards.iter().all(|board| board.status().is_some_and(is_formed))
    });
}

/// The number in the name of a board: 2 for `pi-2`.
pub fn board_number(name: &Value) -> usize {
    name.as_str().unwrap().strip_prefix("pi-").unwrap().parse().unwrap()
}

/// Sends a GET to the control socket in this data folder. None if no daemon answers, or if the answer is an error.
pub fn get(home: &Path, path: &str) -> Option<String> {
    get_within(home, path, TIMEOUT)
}

/// Like [`get`], with this timeout.
pub fn get_within(home: &Path, path: &str, timeout: Duration) -> Option<String> {
    // The full path may be too long for a socket address.
    let folder = fs::File::open(home).ok()?;
    let mut socket =
        UnixStream::connect(format!("/proc/self/fd/{}/api.sock", folder.as_raw_fd())).ok()?;
    socket.set_read_timeout(Some(timeout)).unwrap();
    // In HTTP/1.0, the body has no chunks and ends with the connection.
    socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
}
