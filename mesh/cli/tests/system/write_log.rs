//! The write log sends each write of a service to the standby. So synced data survives the death of any process or
//! board.

mod pause;
mod sync_calls;

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::{
    Board, TempDir, children, has_programs, is_alive, skip, temp_dir, until, until_some,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::program::{HEDGEROW, file};

/// A program that appends numbers to a file, syncs each number, and then records the number outside of its state
/// folder. The program uses no Hedgerow API.
const COUNTER: &str = r#"
import os, sys, time
notes = sys.argv[1]
count = os.open("state/count", os.O_RDWR | os.O_CREAT | os.O_APPEND)
numbers = open("state/count").read().split()
assert numbers == [str(n + 1) for n in range(len(numbers))]
number = len(numbers)
acked = os.open(notes + "-acked", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
lost = int(([0] + open(notes + "-acked").read().split())[-1]) - number
with open(notes + "-starts", "a") as starts:
    print(max(lost, 0), file=starts)
# While an fsync of the folder waits, nobody can list the folder.
synced = os.open("state", os.O_RDONLY) if notes.endswith("strict") else count
while True:
    number += 1
    os.write(count, b"%d\n" % number)
    os.fdatasync(synced)
    os.write(acked, b"%d\n" % number)
    time.sleep(0.02)
"#;

/// Three boards, each with namespaces for processes and mounts. An agent that is killed starts again.
pub(crate) struct Cluster {
    pub(crate) boards: Vec<Board>,
    /// The variables of each board that starts.
    pub(crate) environment: &'static [(&'static str, &'static str)],
    reports: TempDir,
}

impl Cluster {
    fn new() -> Option<Self> {
        Self::with(&[])
    }

    pub(crate) fn with(environment: &'static [(&'static str, &'static str)]) -> Option<Self> {
        Self::of([(); 3].map(|()| Board::new(HEDGEROW)), environment)
    }

    pub(crate) fn of(
        boards: [Board; 3],
        environment: &'static [(&'static str, &'static str)],
    ) -> Option<Self> {
        if let Err(why) = hedgerow_files::check() {
            skip(&why);
            return None;
        }
        let mut cluster = Self { boards: Vec::new(), environment, reports: temp_dir() };
        has_programs(&["python3", "unshare"]).then_some(())?;
        for (number, board) in boards.into_iter().enumerate() {
            board.init_or_join(cluster.boards.first());
            cluster.boards.push(board);
            cluster.up(number);
        }
        cluster.boards[0].until_three_voters();
        Some(cluster)
    }

    pub(crate) fn up(&mut self, number: usize) {
        let mut agent = self.boards[number].up_command(&number.to_string());
        agent.args(["--preset", "sd"]);
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c"]);
        command.args([r#"while :; do "$@"; done"#, "board"]);
        command.arg(agent.get_program()).args(agent.get_args());
        command.envs(self.environment.iter().copied());
        self.boards[number].up_as(command);
    }

    pub(crate) fn cut_power(&mut self, number: usize) {
        let all = self.processes(number);
        self.boards[number].crash();
        until("no process of the board is left", || !all.iter().any(|id| is_alive(*id)));
    }

    /// All processes of a board. Parents come before their children.
    pub(crate) fn processes(&self, number: usize) -> Vec<u32> {
        let mut all = children(self.boards[number].daemon.as_ref().unwrap().id());
        let mut next = 0;
        while let Some(parent) = all.get(next).copied() {
            all.extend(children(parent));
            next += 1;
        }
        all
    }

    pub(crate) fn kill(&self, number: usize, argument: &str) {
        self.signal(number, argument, Signal::KILL);
    }

    /// Signals the processes of a board that have this argument or name.
    pub(crate) fn signal(&self, number: usize, argument: &str, signal: Signal) {
        for id in self.processes_with(number, argument) {
            // A child may have ended with its parent.
            let _ = kill_process(Pid::from_raw(id as i32).unwrap(), signal);
        }
    }

    /// Returns when no thread of the agent runs any more. On a busy computer, that is some time after the signal.
    pub(crate) fn stop_agent(&self, number: usize) {
        self.signal(number, "up", Signal::STOP);
        for id in self.processes_with(number, "up") {
            until("the agent has stopped", || {
                let mut threads = fs::read_dir(format!("/proc/{id}/task")).unwrap().flatten();
                threads.all(|thread| {
                    let status = fs::read_to_string(thread.path().join("status"));
                    status.ok().is_none_or(|it| it.contains("State:\tT"))
                })
            });
        }
    }

    fn processes_with(&self, number: usize, argument: &str) -> Vec<u32> {
        let is_match = |id: &u32| {
            let line = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
            !line.starts_with("sh\0") && line.split('\0').any(|word| word == argument)
                || name.trim_end() == argument
        };
        let found: Vec<u32> = self.processes(number).into_iter().filter(is_match).collect();
        assert!(!found.is_empty(), "no process has the argument {argument}");
        found
    }

    fn mounts(&self, number: usize) -> usize {
        let init = self.processes(number)[0];
        let mounts = fs::read_to_string(format!("/proc/{init}/mountinfo")).unwrap();
        let home = self.boards[number].home.to_str().unwrap();
        mounts.lines().filter(|line| line.contains(home)).count()
    }

    fn run(&self, name: &str, keys: &str) {
        let program = self.reports.path().join("counter.py");
        fs::write(&program, COUNTER).unwrap();
        let command = json!(["python3", program, self.reports.path().join(name)]);
        let text = format!("name = \"{name}\"\ncommand = {command}\nstate = \"state\"\n{keys}");
        self.boards[0].json(&["run", &file(&self.boards[0], &text)]);
    }

    fn lines(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.reports.path().join(name)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn acked(&self, name: &str) -> usize {
        self.lines(&format!("{name}-acked")).len()
    }

    /// Waits until the active board shows this value in the service's field `fsync`. Returns the service's row on that
    /// board.
    pub(crate) fn until_fsync(&self, name: &str, fsync: &str) -> Value {
        until_some(&format!("{name} is {fsync}"), || {
            let statuses = self.boards.iter().filter_map(Board::status);
            statuses.into_iter().find_map(|status| {
                let mut rows = status["workloads"].as_array()?.iter();
                let row =
                    rows.find(|it| it["instance"] == name && it["active"] == status["name"])?;
                let is_settled = row["state"] == "running" && row["fill"].is_null();
                (is_settled && row["fsync"] == fsync).then(|| row.clone())
            })
        })
    }

    fn until_progress(&self, name: &str) {
        let before = self.acked(name);
        until(&format!("fsyncs of {name} are answered"), || self.acked(name) > before + 30);
    }

    /// Waits until a service has started at least `starts` times, writes, and shows `protected`. Returns its active and
    /// its standby.
    fn protected(&self, name: &str, starts: usize) -> (usize, usize) {
        let lost = || self.lines(&format!("{name}-starts"));
        until(&format!("{name} has started {starts} times"), || lost().len() >= starts);
        self.until_fsync(name, "protected");
        self.until_progress(name);
        assert!(lost().iter().all(|it| it == "0"), "numbers lost at each start: {:?}", lost());
        let row = self.until_fsync(name, "protected");
        let board = |role: &str| row[role].as_str().unwrap().parse().unwrap();
        (board("active"), board("standby"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for board in &self.boards {
                println!("{}\n{}", board.status().unwrap_or_default()["workloads"], board.log());
            }
        }
    }
}

#[test]
fn a_former_active_keeps_its_files_as_its_copy_across_a_power_cut() {
    let Some(mut cluster) = Cluster::new() else { return };
    cluster.run("count", "");
    let (first, second) = cluster.protected("count", 1);
    // No other board can become the standby.
    cluster.boards[0].json(&["drain", &(3 - first - second).to_string()]);
    let home = cluster.boards[first].home.clone();
    let inode = |path: &str| fs::metadata(home.join(path)).map(|it| it.ino()).ok();
    // While it is open, no other file gets its inode.
    let held = fs::File::open(home.join("services/count/state/count")).unwrap();
    let original = Some(held.metadata().unwrap().ino());
    cluster.boards[0].json(&["failover", "count"]);
    assert_eq!(cluster.protected("count", 2), (second, first));
    until("its folder is its copy", || inode("copies/count.0/.in-place/folder/count") == original);
    cluster.cut_power(first);
    cluster.up(first);
    cluster.protected("count", 2);
    cluster.cut_power(second);
    until("it has taken over", || cluster.lines("count-starts").len() >= 3);
    assert!(cluster.lines("count-starts").iter().all(|lost| lost == "0"));
    assert_eq!(inode("services/count/state/count"), original, "the state was written again");
}

#[test]
fn no_answered_fsync_is_lost_whatever_is_killed() {
    let Some(mut cluster) = Cluster::new() else { return };
    cluster.run("count", "");
    let (active, standby) = cluster.protected("count", 1);
    assert!(
        cluster.boards[active].text(&["ps", "count"]).prose().contains("loses no fsynced write")
    );

    cluster.kill(standby, "up");
    let (active, _) = cluster.protected("count", 1);
    cluster.kill(active, "up");
    let (active, _) = cluster.protected("count", 1);
    cluster.kill(active, "hedgerow-files");
    let (active, _) = cluster.protected("count", 2);
    cluster.cut_power(active);
    cluster.up(active);
    let (active, standby) = cluster.protected("count", 3);
    let home = cluster.boards[standby].home.clone();
    let inode = |path: &str| fs::metadata(home.join(path)).map(|it| it.ino()).ok();
    until("the standby has the files", || inode("copies/count.0/.in-place/folder/count").is_some());
    let copied = inode("copies/count.0/.in-place/folder/count");
    cluster.cut_power(active);
    let (next, _) = cluster.protected("count", 4);
    assert_eq!(inode("services/count/state/count"), copied, "the state was written again");
    assert_ne!(next, active);

    let starts = cluster.lines("count-starts").len();
    assert_eq!(cluster.mounts(next), 1);
    cluster.up(active);
    cluster.boards[0].json(&["failover", "count", "--fast"]);
    cluster.protected("count", starts + 1);
    until("the old active has no mount", || cluster.mounts(next) == 0);
}

#[test]
fn without_a_standby_only_a_strict_service_waits() {
    let Some(mut cluster) = Cluster::new() else { return };
    let pair = r#"place = { constraints = ["node.hostname != 0"] }"#;
    cluster.run("strict", &format!("replicate = {{ fsync = \"strict\" }}\n{pair}"));
    let (active, standby) = cluster.protected("strict", 1);
    cluster.run("usual", &format!("replicate = {{ fsync = \"standby\" }}\n{pair}"));
    if cluster.protected("usual", 1).0 != active {
        cluster.boards[0].json(&["failover", "usual"]);
        cluster.protected("usual", 2);
    }

    cluster.cut_power(standby);
    cluster.until_fsync("strict", "waiting");
    let acked = cluster.acked("strict");
    cluster.until_fsync("usual", "unprotected");
    cluster.until_progress("usual");
    sleep(Duration::from_millis(300));
    assert_eq!(cluster.acked("strict"), acked);

    // A process that waits for its fsync can be stopped, and leaves a plain folder.
    cluster.boards[0].json(&["stop", "strict"]);
    until("only the other service is mounted", || cluster.mounts(active) == 1);
    assert!(cluster.boards[active].home.join("services/strict/state/count").exists());

    // Before the standby may take over, it receives the writes that were acknowledged while it was down.
    cluster.up(standby);
    let starts = cluster.lines("usual-starts").len();
    assert_eq!(cluster.protected("usual", starts).0, active);
    cluster.cut_power(active);
    until("the standby has started it", || cluster.lines("usual-starts").len() > starts);
    assert!(cluster.lines("usual-starts").iter().all(|lost| lost == "0"));
}

#[test]
fn only_a_new_service_in_a_plain_folder_gets_the_log_unasked() {
    if let Err(why) = hedgerow_files::check() {
        return skip(&why);
    }
    let (board, disk) = (Board::founder(HEDGEROW), temp_dir());
    board.until_master();
    let run = |name: &str, keys: &str| {
        let text = format!("name = '{name}'\ncommand = ['sleep', '1000']\nstate = 'state'\n{keys}");
        board.json(&["run", &file(&board, &text)]);
    };
    let until_fsync = |name: &str, fsync: &str| {
        let row = || board.json(&["ps", name])[0].take();
        until(&format!("{name} shows `{fsync}`"), || {
            row()["fsync"].as_str().unwrap_or("") == fsync
        });
        row()
    };
    run("new", "");
    let before = until_fsync("new", "unprotected");
    run("new", "");
    assert_eq!(until_fsync("new", "unprotected")["spec"], before["spec"]);

    let is_noticed = || board.json(&["ps", "new"])[0]["why"].to_string().contains("misplaced.db");
    fs::write(board.home.join("services/new/misplaced.db"), "row").unwrap();
    until("data beside the empty state is noticed", is_noticed);
    fs::write(board.home.join("services/new/state/rows"), "row").unwrap();
    until("the state is in use", || !is_noticed());

    run("old", "replicate.engine = 'folder'");
    run("old", "");
    until_fsync("old", "");
    run("old", "replicate.engine = 'log'");
    until_fsync("old", "unprotected");

    fs::create_dir_all(board.home.join("services/linked")).unwrap();
    symlink(disk.path(), board.home.join("services/linked/state")).unwrap();
    run("linked", "");
    let why = until_fsync("linked", "off")["why"].to_string();
    assert!(why.contains("is a link or has a mounted disk"), "{why}");
    run("linked", "replicate.engine = 'log'");
    until_fsync("linked", "unprotected");
}
