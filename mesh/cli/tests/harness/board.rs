//! Boards for tests, and commands that run to their end.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use hedgerow::control::ShortPath;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// More time than any step needs on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A folder of one test. It is removed with everything in it.
pub(crate) struct Place(pub(crate) PathBuf);

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// A data folder and, while it runs, its daemon.
pub(crate) struct Board {
    pub(crate) home: PathBuf,
    /// The program that it runs.
    pub(crate) program: PathBuf,
    pub(crate) daemon: Option<Child>,
    log: PathBuf,
    _place: Place,
}

impl Place {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let unique = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("hedgerow-cli-{}-{unique}", std::process::id());
        let path = std::env::temp_dir().join(name);
        fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Ended {
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.code, Some(0), "{self:?}");
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The output without its line breaks.
    pub(crate) fn prose(&self) -> String {
        self.out.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Checks that the command failed with this exit code and, on standard error, with this code as JSON.
    /// Returns the sentence.
    pub(crate) fn failure(&self, exit: i32, code: &str) -> String {
        assert_eq!(self.code, Some(exit), "{self:?}");
        // A daemon has logged earlier lines.
        let last = self.err.trim().lines().last().unwrap_or_default();
        let problem: Value = serde_json::from_str(last).unwrap();
        assert_eq!((&problem["code"], &problem["exit"]), (&code.into(), &exit.into()), "{self:?}");
        problem["message"].as_str().unwrap().to_owned()
    }
}

impl Board {
    pub(crate) fn new() -> Self {
        let place = Place::new();
        let (home, log) = (place.0.join("board"), place.0.join("log"));
        let program = env!("CARGO_BIN_EXE_hedgerow").into();
        Self { home, program, daemon: None, log, _place: place }
    }

    /// A board whose data folder belongs to another value, which removes it.
    pub(crate) fn at(home: PathBuf) -> Self {
        let mut board = Self::new();
        board.home = home;
        board
    }

    /// A running founder.
    pub(crate) fn founder() -> Self {
        let mut board = Self::new();
        board.json(&["init", "home"]);
        board.up("founder");
        board
    }

    /// A running board that joined through `founder`.
    pub(crate) fn guest(founder: &Self, name: &str) -> Self {
        let mut board = Self::new();
        board.joins(&founder.ticket());
        board.up(name);
        until("both see both up", || {
            [founder, &board].iter().all(|b| b.status().is_some_and(|status| status["up"] == 2))
        });
        board
    }

    /// The folder of a client that has joined with a ticket of this board.
    pub(crate) fn client(&self) -> Self {
        let client = Self::new();
        client.json(&["join", "--client", &self.operator_ticket()]);
        client
    }

    pub(crate) fn operator_ticket(&self) -> String {
        self.json(&["ticket", "new", "--role", "operator"])["ticket"].as_str().unwrap().to_owned()
    }

    pub(crate) fn ticket(&self) -> String {
        self.json(&["ticket", "new"])["ticket"].as_str().unwrap().to_owned()
    }

    pub(crate) fn joins(&self, ticket: &str) -> Ended {
        let ended = finish(self.command(&["join", "-", "-o", "json"]), ticket);
        ended.json();
        ended
    }

    /// A command with this board's folder.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = without_settings(&self.program);
        command.arg("--home").arg(&self.home).args(words);
        command
    }

    pub(crate) fn text(&self, words: &[&str]) -> Ended {
        finish(self.command(words), "")
    }

    pub(crate) fn ask(&self, words: &[&str]) -> Ended {
        let mut command = self.command(words);
        command.args(["-o", "json"]);
        finish(command, "")
    }

    pub(crate) fn json(&self, words: &[&str]) -> Value {
        self.ask(words).json()
    }

    /// The command to start the daemon, on a port that the system chooses.
    pub(crate) fn up_command(&self, name: &str) -> Command {
        let tcp = "/ip4/127.0.0.1/tcp/0";
        self.command(&["up", "--name", name, "--no-mdns", "--listen", tcp, "-o", "json"])
    }

    /// Starts the daemon and waits until it takes part.
    pub(crate) fn up(&mut self, name: &str) {
        let command = self.up_command(name);
        self.up_as(command);
    }

    /// Starts the daemon with this command and waits until it takes part.
    pub(crate) fn up_as(&mut self, mut command: Command) {
        let log = fs::File::create(&self.log).unwrap();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.daemon = Some(command.spawn().unwrap());
        until("the daemon takes part", || {
            let ended = self.daemon.as_mut().unwrap().try_wait().unwrap();
            assert!(ended.is_none(), "{ended:?}: {}", self.log());
            let started = |status: Value| {
                status["view"] != "starting" && status["nodes"][0]["addresses"] != Value::Null
            };
            self.status().is_some_and(started) && !self.home.join("ticket").exists()
        });
        until("it has an address", || {
            let nodes = self.nodes();
            let me = nodes.as_array().unwrap().iter().find(|node| node["me"] == true).unwrap();
            !me["addresses"].as_array().unwrap().is_empty()
        });
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the standby of a service has everything that the service has written so far.
    pub(crate) fn keeps_all(&self, service: &str) {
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

    /// None if no daemon answers. This method and the next ones ask the socket, which costs far less than a command.
    pub(crate) fn status(&self) -> Option<Value> {
        get(&self.home, "/v1/status").map(|body| serde_json::from_str(&body).unwrap())
    }

    /// The instances of all services.
    pub(crate) fn ps(&self) -> Value {
        self.view("/v1/status")["workloads"].take()
    }

    pub(crate) fn nodes(&self) -> Value {
        self.view("/v1/nodes")
    }

    pub(crate) fn states(&self, service: &str) -> Value {
        self.view(&format!("/v1/states/{service}"))
    }

    pub(crate) fn updates(&self) -> Value {
        self.view("/v1/updates")
    }

    /// The events so far, as lines of JSON. Empty if no daemon answers.
    pub(crate) fn events(&self) -> String {
        get(&self.home, "/v1/events").unwrap_or_default()
    }

    fn view(&self, path: &str) -> Value {
        let body = get(&self.home, path);
        let body = body.unwrap_or_else(|| panic!("no answer to {path}:\n{}", self.log()));
        serde_json::from_str(&body).unwrap()
    }

    pub(crate) fn id(&self) -> Value {
        self.status().unwrap()["node"].clone()
    }

    /// The state in which this board sees the board with this id.
    pub(crate) fn sees(&self, id: &Value) -> Option<Value> {
        let status = self.status()?;
        let nodes = status["nodes"].as_array()?;
        nodes.iter().find(|node| node["node"] == *id).map(|node| node["state"].clone())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.daemon.as_ref().unwrap()), signal).unwrap();
    }

    /// Waits until the daemon has ended and returns its exit code.
    pub(crate) fn ends(&mut self) -> Option<i32> {
        let mut daemon = self.daemon.take().unwrap();
        let mut ended = None;
        until("the daemon ends", || {
            ended = daemon.try_wait().unwrap();
            ended.is_some()
        });
        ended.unwrap().code()
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        let _ = fs::read_link(self.home.join("run/live")).map(fs::remove_dir_all);
    }
}

/// Asks the socket of the board in this data folder. None if no daemon answers, or if the answer is an error.
pub(crate) fn get(home: &Path, path: &str) -> Option<String> {
    let name = ShortPath::of(&home.join("api.sock")).ok()?;
    let mut socket = UnixStream::connect(name.path()).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    // In HTTP/1.0, the body has no chunks and ends with the connection.
    socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
}

/// The program, without settings from the environment of the tests.
pub(crate) fn hedgerow() -> Command {
    without_settings(env!("CARGO_BIN_EXE_hedgerow"))
}

fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("COLUMNS");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HEDGEROW_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command to its end, within [`TIMEOUT`].
pub(crate) fn finish(command: Command, input: &str) -> Ended {
    finish_within(command, input, TIMEOUT)
}

/// Runs a command to its end, within the given time.
pub(crate) fn finish_within(mut command: Command, input: &str, patience: Duration) -> Ended {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let pid = Pid::from_child(&child);
    // A command that does not read its input may have ended already.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let (done, ended) = mpsc::channel();
    thread::spawn(move || done.send(child.wait_with_output()));
    let Ok(output) = ended.recv_timeout(patience) else {
        kill_process(pid, Signal::KILL).unwrap();
        panic!("not within {patience:?}: {command:?}");
    };
    let output = output.unwrap();
    Ended {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Asks until `condition` is true. Panics if that takes too long.
#[track_caller]
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Checks that every line fits the screen, except the command that joins a board.
pub(crate) fn fits(text: &str) {
    for line in text.lines().filter(|line| !line.contains(" hedge1")) {
        assert!(line.chars().count() <= 80, "{} columns: {line}", line.chars().count());
    }
}

/// The running processes that `parent` has started.
pub(crate) fn children(parent: u32) -> Vec<u32> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    ids.filter(|id| {
        // `id (name) state parent …`. The name may contain anything, even a bracket.
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
        let rest = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
        let mut fields = rest.split(' ');
        fields.next() != Some("Z") && fields.next() == Some(parent.to_string().as_str())
    })
    .collect()
}

pub(crate) fn lives(id: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

pub(crate) fn mode(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt as _;
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}
