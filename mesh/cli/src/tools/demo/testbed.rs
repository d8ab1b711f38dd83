//! A temporary folder with all boards, and the functions that watch them.
//!
//! To watch a board means to ask its own `/v1/status` until it gives the wanted answer. So each time is exact
//! to one round of requests ([`Testbed::round`]).

use std::fs::{self, Permissions};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::future::join_all;
use hedgerow::control::schema::Status;
use hedgerow::net::{Home, temp_dir_on_disk};
use tokio::time::sleep;

use super::args::MeshArgs;
use super::board::Board;
use super::processes;
use super::timeouts::Timeouts;
use crate::base::exit::{Exit, Failure, Outcome};

/// The pause between two rounds of requests, for each board. The requests must not disturb the boards.
const ROUND_PER_BOARD: Duration = Duration::from_millis(5);

/// All boards and their folder.
#[derive(Debug)]
pub(super) struct Testbed {
    /// The boards; the first one is the founder.
    pub(super) boards: Vec<Board>,
    /// The port that every board answers on for the service. None if the clients find the service itself.
    pub(super) published: Option<u16>,
    /// The time limits.
    pub(super) timeouts: Timeouts,
    // Fields are dropped in their order, so the boards end first.
    folder: Folder,
}

/// The start and the time limit of a wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    /// The start of the measurement.
    pub(super) start: Instant,
    /// The time limit.
    pub(super) timeout: Duration,
}

/// How long each board took.
#[derive(Debug)]
pub(super) struct Times {
    /// The name of each board and its time. None if it took too long.
    pub(super) all: Vec<(String, Option<Duration>)>,
    /// The time limit.
    pub(super) timeout: Duration,
}

impl Timer {
    /// Starts now.
    pub(super) fn now(timeout: Duration) -> Self {
        Self { start: Instant::now(), timeout }
    }
}

impl Times {
    /// Whether every board was in time.
    pub(super) fn in_time(&self) -> bool {
        self.all.iter().all(|(_, time)| time.is_some())
    }

    /// The time of the slowest board, if every board was in time.
    pub(super) fn last(&self) -> Option<Duration> {
        self.all.iter().filter_map(|(_, time)| *time).max().filter(|_| self.in_time())
    }
}

/// A temporary folder that is removed with everything in it.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    keep: bool,
}

impl Testbed {
    /// Creates the folder for all boards. Starts none. With `own_ips`, each board has an IP address of its own, so that
    /// all can answer on one port.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub(super) fn new(args: &MeshArgs, seed: u64, own_ips: bool) -> Outcome<Self> {
        let prefix = format!("hedgerow-demo-{seed}-");
        let private = Permissions::from_mode(0o700);
        let made =
            tempfile::Builder::new().prefix(&prefix).permissions(private).tempdir_in(base()?);
        // `Folder` removes it, after the processes in it have ended.
        let path = made.map(tempfile::TempDir::keep).map_err(|error| {
            let message = format!(
                "cannot create a folder for the boards: {error}; set TMPDIR to another folder"
            );
            Failure::new(Exit::Folder, "data-folder", message)
        })?;
        let names = (1..).map(|number| format!("pi-{number}"));
        let mut testbed = Self::in_folder(Folder { path, keep: args.keep }, args, names, own_ips);
        // The port must be free on all addresses, so that no client reaches another program.
        testbed.published = free_port(Ipv4Addr::UNSPECIFIED).filter(|_| own_ips);
        Ok(testbed)
    }

    /// A testbed in a given folder, with the first of these names, and without a published port.
    pub(super) fn in_folder(
        folder: Folder,
        args: &MeshArgs,
        names: impl Iterator<Item = String>,
        own_ips: bool,
    ) -> Self {
        let preset = args.preset.preset().name;
        // All of 127.0.0.0/8 leads to this computer, and no two demos have the same part of it.
        let [.., a, b] = std::process::id().to_be_bytes();
        let host = |number: u8| match own_ips {
            true => Ipv4Addr::new(127, a, b, number + 1),
            false => Ipv4Addr::LOCALHOST,
        };
        let board = |(number, name)| Board::new(&folder.path, name, host(number), preset);
        let boards = (1..=args.nodes as u8).zip(names).map(board).collect();
        Self { boards, published: None, timeouts: Timeouts(args.preset.preset()), folder }
    }

    /// Records every later start of every board. Returns the folder of the recordings.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub(super) fn record(&mut self) -> Outcome<PathBuf> {
        let folder = self.folder.path.join("recordings");
        std::fs::create_dir(&folder).map_err(|error| {
            Failure::failed(format!("cannot create {}: {error}", folder.display()))
        })?;
        self.boards.iter_mut().for_each(|board| board.record(&folder));
        Ok(folder)
    }

    /// Keeps the folder when this value is dropped.
    pub(super) fn keep(&mut self) {
        self.folder.keep = true;
    }

    /// The folder of all boards.
    pub(super) fn folder(&self) -> &Path {
        &self.folder.path
    }

    /// Where the boards answer for the service, if they do.
    pub(super) fn addresses(&self) -> Vec<String> {
        let at = |port| self.boards.iter().map(move |board| format!("{}:{port}", board.host));
        self.published.into_iter().flat_map(at).collect()
    }

    /// The boards' folders.
    pub(super) fn homes(&self) -> Vec<PathBuf> {
        self.boards.iter().map(|board| board.home.clone()).collect()
    }

    /// The board with that name.
    pub(super) fn named(&self, name: &str) -> Option<usize> {
        self.boards.iter().position(|board| board.name == name)
    }

    /// The time between two rounds of requests.
    pub(super) fn round(&self) -> Duration {
        ROUND_PER_BOARD * u32::try_from(self.boards.len()).unwrap_or(u32::MAX)
    }

    /// Polls every running board except `except` until its status satisfies `awaited`. Measures the time of each board
    /// from `since.start`.
    ///
    /// # Errors
    /// The process of a board ended.
    pub(super) async fn watch(
        &mut self,
        since: Timer,
        except: Option<usize>,
        awaited: impl Fn(&Status) -> bool,
    ) -> Outcome<Times> {
        let watched: Vec<usize> = (0..self.boards.len())
            .filter(|at| Some(*at) != except && self.boards[*at].runs())
            .collect();
        self.watch_these(since, &watched, awaited).await
    }

    /// As [`Testbed::watch`], for one board.
    ///
    /// # Errors
    /// Its process ended.
    pub(super) async fn watch_one(
        &mut self,
        since: Timer,
        at: usize,
        awaited: impl Fn(&Status) -> bool,
    ) -> Outcome<Times> {
        self.watch_these(since, &[at], awaited).await
    }

    async fn watch_these(
        &mut self,
        since: Timer,
        watched: &[usize],
        awaited: impl Fn(&Status) -> bool,
    ) -> Outcome<Times> {
        let Timer { start, timeout } = since;
        let mut times: Vec<Option<Duration>> = vec![None; self.boards.len()];
        while start.elapsed() < timeout && watched.iter().any(|at| times[*at].is_none()) {
            for at in watched {
                if let Some(status) = self.boards[*at].ended() {
                    return Err(self.boards[*at].failure(&format!("ended unexpectedly, {status}")));
                }
            }
            let pending = watched.iter().filter(|at| times[**at].is_none());
            let asked = pending.map(|at| {
                let board = &self.boards[*at];
                async move { (*at, board.status().await, start.elapsed()) }
            });
            for (at, status, elapsed) in join_all(asked).await {
                if status.is_some_and(|status| awaited(&status)) {
                    times[at] = Some(elapsed);
                }
            }
            sleep(self.round()).await;
        }
        let all = watched.iter().map(|at| (self.boards[*at].name.clone(), times[*at])).collect();
        Ok(Times { all, timeout })
    }

    /// Waits until the process of a board ends by itself. Returns whether it ended without an error.
    pub(super) async fn exits_cleanly(&mut self, at: usize) -> bool {
        let start = Instant::now();
        while start.elapsed() < self.timeouts.work() {
            if let Some(status) = self.boards[at].ended() {
                return status.success();
            }
            sleep(self.round()).await;
        }
        false
    }
}

/// The parent folder for the folder of a demo. A board whose files are in memory cannot vote, and `/tmp` often is in
/// memory.
///
/// # Errors
/// Both usual folders are in memory.
pub(super) fn base() -> Outcome<PathBuf> {
    let found = temp_dir_on_disk().ok_or_else(|| {
        let message = "the boards need a disk, but the temporary folders are in memory; set TMPDIR to a folder on a disk";
        Failure::new(Exit::Folder, "data-folder", message)
    })?;
    Ok(std::path::absolute(&found).unwrap_or(found))
}

/// A TCP port that is free on this address.
pub(super) fn free_port(host: Ipv4Addr) -> Option<u16> {
    TcpListener::bind((host, 0)).and_then(|it| it.local_addr()).ok().map(|it| it.port())
}

impl Folder {
    /// Takes over an existing folder.
    pub(super) fn at(path: PathBuf) -> Self {
        Self { path, keep: false }
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // The boards are gone by now. Processes that still run here are left from an error.
        processes::end(&self.path);
        for board in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            Home::at(&board.path()).release();
        }
        if self.keep {
            return;
        }
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                eprintln!("hedgerow: cannot remove {}: {error}", self.path.display());
            }
            _ => {}
        }
    }
}
