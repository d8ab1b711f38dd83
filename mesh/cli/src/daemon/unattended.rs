//! Boards that join without a user: `up --ticket-file FILE`.
//!
//! Such a board waits until it belongs to a mesh. Either somebody runs `init` or `join`, or one of the files contains a
//! ticket. The file is removed when a member has admitted the board, unless a reboot deletes the data folder.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow::net::{Client, Home, Observed, faults};
use hedgerow_core::base::id::Digest16;
use hedgerow_core::interface::io::{Command, Event, Reply, StatusView, ViewState};
use hedgerow_core::trust::ticket::{TICKET_TEXT_BYTES_MAX, Ticket};
use hedgerow_core::wire::hello::Refusal;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::base::exit::Outcome;
use crate::base::folder;
use crate::daemon::systemd;
use crate::operations::join;

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::unattended";
/// The interval for checking whether there is a mesh or a ticket.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two heartbeats to systemd.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The most bytes of a ticket file that are read. Text in UTF-16 with an explanation fits.
const FILE_BYTES_MAX: u64 = 4 * TICKET_TEXT_BYTES_MAX as u64;

/// The files that may contain a ticket.
#[derive(Debug)]
pub(crate) struct TicketFiles {
    paths: Vec<PathBuf>,
    /// The last ticket that was tried.
    tried: Option<Digest16>,
    /// The file that this board joins with, if it will not need that file again.
    used: Option<PathBuf>,
    /// The last error of each file, so that each error is logged once.
    faults: BTreeMap<PathBuf, String>,
}

impl TicketFiles {
    /// Nothing is read yet.
    pub(crate) fn new(paths: Vec<PathBuf>) -> Self {
        Self { paths, tried: None, used: None, faults: BTreeMap::new() }
    }

    /// Whether the board waits for a mesh instead of failing without one.
    pub(crate) fn can_wait(&self) -> bool {
        !self.paths.is_empty()
    }

    /// Waits until the board in `home` belongs to a mesh. Takes the ticket from a file, if there is one.
    ///
    /// # Errors
    /// The folder cannot be used, or another agent waits there.
    pub(crate) async fn wait_for_mesh(&mut self, home: &Home) -> Outcome {
        self.take(home);
        let Some((_, why)) = folder::not_ready(home.path()) else { return Ok(()) };
        let _awaited = folder::await_board(home)?;
        tracing::info!(target: LOG_TARGET, "{}", folder::not_ready(home.path()).map_or(why, |(_, why)| why));
        while let Some((_, why)) = folder::not_ready(home.path()) {
            systemd::ready(self.faults.values().next().unwrap_or(&why));
            sleep(POLL_INTERVAL).await;
            self.take(home);
        }
        Ok(())
    }

    /// Prepares the board with the first ticket that can be used.
    fn take(&mut self, home: &Home) {
        let Some((path, ticket)) = self.find() else { return };
        // If the lock is taken, `init`, `join` or another agent is running. Other checks handle these cases.
        let Ok(_lock) = home.lock() else { return };
        self.tried = Some(ticket.id());
        match join::keep(home, &ticket) {
            Ok(()) => {
                tracing::info!(target: LOG_TARGET, file = %path.display(), mesh = %ticket.body().mesh_name, "joining");
                if faults::volatile(home.path()).is_none() {
                    self.used = Some(path);
                } else if ticket.body().expires != 0 {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "this board needs {} after each reboot, but that ticket expires: make one with `--expires never`",
                        path.display()
                    );
                }
            }
            Err(failure) => self.log_fault(path, &failure.message),
        }
    }

    /// The first ticket in the files.
    fn find(&mut self) -> Option<(PathBuf, Ticket)> {
        for path in self.paths.clone() {
            let ticket = match read(&path) {
                Ok(None) => {
                    self.faults.remove(&path);
                    continue;
                }
                Ok(Some(text)) => {
                    Ticket::parse(ticket_in(&text)).map_err(|error| error.to_string())
                }
                Err(error) => Err(format!("cannot read it: {error}")),
            };
            match ticket {
                Ok(ticket) => return Some((path, ticket)),
                Err(why) => self.log_fault(path, &why),
            }
        }
        None
    }

    fn log_fault(&mut self, path: PathBuf, why: &str) {
        let fault = format!("cannot join with the ticket in {}: {why}", path.display());
        if self.faults.get(&path) != Some(&fault) {
            tracing::warn!(target: LOG_TARGET, "{fault}. This board reads the file again when it changes");
            self.faults.insert(path, fault);
        }
    }

    /// Whether there is a ticket that was not tried yet.
    fn has_another(&mut self) -> bool {
        self.find().is_some_and(|(_, ticket)| Some(ticket.id()) != self.tried)
    }

    /// Removes the file that this board joined with: whoever reads the ticket can join, too.
    fn remove_used(&mut self) {
        let Some(path) = self.used.take() else { return };
        match fs::remove_file(&path) {
            Ok(()) => {
                tracing::info!(target: LOG_TARGET, file = %path.display(), "joined; the ticket file is removed")
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                target: LOG_TARGET,
                "cannot remove the ticket file {}: {error}. Remove it: whoever reads it can join the mesh",
                path.display()
            ),
        }
    }
}

/// Returns when the board must restart with another ticket, from a file or from `join --as-new`.
pub(crate) async fn until_new_ticket(home: &Home, node: &Client, files: &mut TicketFiles) {
    let requested = async {
        // Other boards do not poll their disks, which may stall.
        let (past, mut live) = node.node_events();
        let is_verdict =
            |it: &Event| matches!(it, Event::RefusedBy { reason: Refusal::DuplicateKey, .. });
        let mut is_clone = past.iter().any(|it| is_verdict(&it.event)) || home.is_clone();
        while !is_clone {
            let Some(observed) = live.next().await else { return std::future::pending().await };
            is_clone = matches!(observed, Observed::Event(it) if is_verdict(&it.event));
        }
        while !join::clone::is_requested(home) {
            sleep(join::clone::POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = requested => {}
        () = monitor(node, files) => {}
    }
}

/// Reports the status to systemd, and removes the ticket file when the board is in the mesh. Returns when the board
/// must restart with another ticket.
async fn monitor(node: &Client, files: &mut TicketFiles) {
    if !systemd::listens() && !files.can_wait() {
        return std::future::pending().await;
    }
    let mut every = interval(HEARTBEAT_INTERVAL);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        // A node that hangs does not answer. Then systemd gets no heartbeat and restarts the board.
        let Ok(Reply::Status(status)) = node.ask(Command::Status).await else { continue };
        systemd::alive(&status_line(&status));
        match status.view {
            ViewState::Starting => {}
            ViewState::Joining if files.has_another() => return,
            ViewState::Joining => {}
            _ => files.remove_used(),
        }
    }
}

fn status_line(status: &StatusView) -> String {
    let StatusView { name, mesh_name, view, up, view_why, .. } = status;
    format!("{name} in the mesh {mesh_name}. View: {view}, boards up: {up}. {view_why}")
}

/// The text of the file. A ticket is ASCII, so everything else is dropped: the mark that some editors put at
/// the beginning, and the zeros of UTF-16.
fn read(path: &Path) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    }
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    Ok(Some(bytes.into_iter().filter(is_text).map(char::from).collect()))
}

/// The part of `text` that starts with the ticket. Users may save the whole output of `ticket new`.
fn ticket_in(text: &str) -> &str {
    // The encoding after the prefix has no digit 1, so the last match is the beginning.
    let begin = text.to_ascii_lowercase().rfind("hedge1");
    text.get(begin.unwrap_or_default()..).unwrap_or_default().trim()
}
