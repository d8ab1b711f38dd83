//! A client that commits rows, and remembers which ones were acknowledged.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Lan, Running, until_some_within, until_within};

use super::SLOW;

/// After this time without an answer, the writer connects to the next board.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);

/// Commits rows until it is dropped.
pub(crate) struct Writer {
    command_line: Vec<OsString>,
    commits: Arc<Mutex<Vec<Commit>>>,
}

#[derive(Clone, Copy)]
struct Commit {
    row: usize,
    sent: Instant,
    acknowledged: Instant,
}

impl Writer {
    /// `script` starts an SQL shell for the address `$0`. That shell must end at the first error.
    pub(super) fn start(lan: &Lan, script: String) -> Self {
        let mut command = lan.enter(3);
        command.args(["sh", "-c"]).arg(script);
        let words = [command.get_program()].into_iter().chain(command.get_args());
        let writer =
            Self { command_line: words.map(OsString::from).collect(), commits: Arc::default() };
        let (command_line, commits) =
            (writer.command_line.clone(), Arc::downgrade(&writer.commits));
        thread::spawn(move || {
            let mut session = Session::open(&command_line, 0);
            for row in 0_usize.. {
                let Some(commits) = commits.upgrade() else { return };
                let sql = format!(
                    "CREATE TABLE IF NOT EXISTS t (id int, filler text);\n\
                     INSERT INTO t VALUES ({row}, '{row:01000}');"
                );
                let sent = Instant::now();
                if session.query(&sql, COMMIT_TIMEOUT).is_some() {
                    commits.lock().unwrap().push(Commit {
                        row,
                        sent,
                        acknowledged: Instant::now(),
                    });
                } else {
                    session = Session::open(&command_line, row % 3);
                }
                thread::sleep(PAUSE);
            }
        });
        writer
    }

    /// Waits for a commit that was sent after `start`.
    pub(crate) fn until_commit_after(&self, start: Instant) {
        until_within("a row is committed", SLOW, || {
            self.commits.lock().unwrap().last().is_some_and(|it| it.sent > start)
        });
    }

    /// The longest time between two commits since `start`.
    pub(crate) fn longest_gap(&self, start: Instant) -> Duration {
        let commits = self.commits.lock().unwrap();
        let gaps = commits.windows(2).map(|it| it[1].acknowledged - it[0].acknowledged.max(start));
        gaps.max().unwrap_or_default()
    }

    /// Reads all rows through this board. Returns the number of acknowledged rows.
    pub(crate) fn assert_nothing_lost(&self, board: usize) -> usize {
        self.until_commit_after(Instant::now());
        let commits = self.commits.lock().unwrap().clone();
        let lines = until_some_within("the rows are read", SLOW, || {
            Session::open(&self.command_line, board).query("SELECT id FROM t;", SLOW / 8)
        });
        let found: BTreeSet<usize> = lines.iter().map(|it| it.parse().unwrap()).collect();
        let lost = Vec::from_iter(commits.iter().map(|it| it.row).filter(|it| !found.contains(it)));
        assert!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        commits.len()
    }
}

/// One connection of an SQL shell.
struct Session {
    shell: Running,
    lines: Receiver<String>,
}

impl Session {
    fn open(command_line: &[OsString], board: usize) -> Self {
        let mut command = Command::new(&command_line[0]);
        command.args(&command_line[1..]).arg(Lan::address(board));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut shell = Running(command.spawn().unwrap());
        let output = BufReader::new(shell.0.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
        });
        Self { shell, lines }
    }

    /// The lines of the result. None after an error or the timeout.
    fn query(&mut self, sql: &str, timeout: Duration) -> Option<Vec<String>> {
        let text = format!("{sql}\nSELECT 'done';\n");
        self.shell.0.stdin.as_mut()?.write_all(text.as_bytes()).ok()?;
        let lines = std::iter::repeat_with(|| self.lines.recv_timeout(timeout).ok());
        lines.take_while(|line| line.as_deref() != Some("done")).collect()
    }
}
