//! A *fork* is a state in place that a drill can change without a copy. A helper process serves it as a file system. It
//! reads the standby's chunks and verifies them, and writes only to the scratch folder.
//!
//! An overlay would copy each file that is opened for writing, and PostgreSQL opens all its files so after a crash. A
//! thread of the agent cannot serve the mount: a killed process never ends while it waits for its own answer.

mod files;
mod fuse;
pub mod helper;

use std::error::Error;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hedgerow_replication::{ChunkId, CkptId};
use hedgerow_sys::threads::SpawnThread as _;
use hedgerow_volume::volume::Slot;
use rustix::mount::{UnmountFlags, unmount};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{find_chunk, is_outdated};
use crate::kept::pins::Pin;
use crate::locked;
use crate::queue::Queue;

/// The hidden subcommand of the helper.
pub const SERVES_FORK: &str = "shim-fork";
/// The longest message has a chunk, as a list of numbers.
const MESSAGE_BYTES_MAX: u64 = 256 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Because of the first words, `Drill::has_failed` does not count this.
const HELPER_ENDED: &str =
    "a drill needs its file server, which has ended: check the memory of the standby";

/// The first message to the helper. The second one is the path of the mount.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) store: PathBuf,
    pub(super) service: PathBuf,
    pub(super) scratch: PathBuf,
    /// The epoch and the number of the state.
    pub(super) state: (u64, u64),
    /// The free space that the helper leaves, bytes.
    pub(super) reserve: u64,
}

/// A message from the helper.
#[derive(Debug, Serialize, Deserialize)]
enum Notice {
    /// It has done what the last message said.
    Done,
    /// The log cannot be read. The answer says whether a newer state has replaced it.
    NoTail { is_damaged: bool },
    /// It cannot find a chunk. The answer has its bytes, or none.
    NoChunk { number: u64, index: u64, id: [u8; 32], path: String },
    /// It has written so many bytes more.
    Wrote(u64),
    /// This is the result of the drill, whatever the service does.
    Fault(String),
}

/// One end of the socket between the agent and the helper. Each message is a line of JSON.
struct Line(BufReader<UnixStream>);

/// The helper of one drill. Dropping it ends the helper, and each call to the mount fails then.
pub struct Fork {
    helper: Child,
    line: Line,
    done: Receiver<()>,
    seen: Arc<Mutex<Seen>>,
    mount_point: Option<PathBuf>,
    _pin: Pin,
}

#[derive(Default)]
struct Seen {
    fault: Option<String>,
    written: u64,
    has_ended: bool,
}

impl Fork {
    /// Starts the helper, which ends with the calling thread. None: `program` does not have that command.
    pub(super) fn open(
        program: &Path,
        task: &Task,
        (queue, pin): (Queue, Pin),
        cancelled: &AtomicBool,
    ) -> Result<Option<Self>, Box<dyn Error>> {
        let (near, far) = UnixStream::pair()?;
        let (line, asked) = (Line::new(near.try_clone()?), Line::new(near));
        let mut command = Command::new(program);
        hedgerow_shim::memory::raise_oom_score_of(&mut command);
        command.arg(SERVES_FORK).stdin(OwnedFd::from(far)).stdout(Stdio::null());
        let Ok(helper) = command.spawn() else { return Ok(None) };
        drop(command);
        let ((report, done), seen) = (sync_channel(1), Arc::<Mutex<Seen>>::default());
        let fork = Self { helper, line, done, seen: seen.clone(), mount_point: None, _pin: pin };
        let state = CkptId { epoch: task.state.0, seq: task.state.1 };
        std::thread::Builder::new().name("hedgerow-fork".to_owned()).spawn_boxed(move || {
            let _ = answer(asked, (&queue, state), &report, &seen);
            locked(&seen).has_ended = true;
        })?;
        match fork.ask(task, cancelled) {
            Err(why) if why == HELPER_ENDED => Ok(None),
            opened => Ok(opened.map(|()| Some(fork))?),
        }
    }

    /// Mounts the fork in the namespace of this thread.
    pub fn mount(&mut self, at: &Path, cancelled: &AtomicBool) -> Result<(), String> {
        self.mount_point = Some(at.to_owned());
        self.ask(&at, cancelled)
    }

    /// What has gone wrong below the service. It explains the result of the drill better than the service can.
    pub fn fault(&self) -> Option<String> {
        let seen = locked(&self.seen);
        seen.fault.clone().or_else(|| seen.has_ended.then(|| HELPER_ENDED.to_owned()))
    }

    /// The bytes that went to the disk, roughly.
    pub fn written(&self) -> u64 {
        locked(&self.seen).written
    }

    fn ask(&self, message: &impl Serialize, cancelled: &AtomicBool) -> Result<(), String> {
        self.line.send(message).map_err(|_| HELPER_ENDED)?;
        while !cancelled.load(Ordering::Acquire) {
            match self.done.recv_timeout(POLL_INTERVAL) {
                Ok(()) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(_) => return Err(self.fault().unwrap_or_default()),
            }
        }
        Err("it was cancelled".to_owned())
    }
}

impl Drop for Fork {
    fn drop(&mut self) {
        let _ = self.helper.kill().and_then(|()| self.helper.wait());
        // A folder with a mount cannot be removed. If this fails, the next drill removes it.
        if let Some(at) = &self.mount_point {
            let _ = unmount(at, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        }
    }
}

/// Serves the helper until it ends. The thread of the drill cannot do this, because it may wait for the mount.
fn answer(
    mut line: Line,
    (queue, state): (&Queue, CkptId),
    done: &SyncSender<()>,
    seen: &Mutex<Seen>,
) -> Result<(), Box<dyn Error>> {
    let fail = |why: String| {
        locked(seen).fault.get_or_insert(why);
    };
    loop {
        match line.receive()? {
            Notice::Done => done.try_send(())?,
            Notice::NoTail { is_damaged } => line.send(&is_outdated(queue, state, is_damaged)?)?,
            Notice::NoChunk { number, index, id, path } => {
                let found =
                    find_chunk(queue, state, (Slot::new(number, index), ChunkId(id)), &path);
                line.send(&found.map_err(|why| fail(why.to_string())).ok())?;
            }
            Notice::Wrote(bytes) => locked(seen).written += bytes,
            Notice::Fault(why) => {
                fail(why);
                line.send(&())?;
            }
        }
    }
}

impl Line {
    fn new(socket: UnixStream) -> Self {
        Self(BufReader::new(socket))
    }

    fn send(&self, message: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_vec(message)?;
        text.push(b'\n');
        self.0.get_ref().write_all(&text)
    }

    fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut text = Vec::new();
        (&mut self.0).take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut text)?;
        Ok(serde_json::from_slice(&text)?)
    }
}
