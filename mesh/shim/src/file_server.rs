//! The shim's handle to the file server, which is mounted over the state folder of a service and records all changes in
//! a write log.
//!
//! The server blocks on disks, so it is a separate process. It is not a child of the shim, because all descendants of
//! the shim belong to the service. A socket connects shim and server, so each notices when the other ends.
//!
//! A process that waits for the server cannot be killed. So the shim can abort the mount, through a file that it opens
//! beforehand.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hedgerow_files::wire::Control;
use rustix::io::retry_on_intr;
use rustix::process::{WaitOptions, waitpid};
use serde::{Deserialize, Serialize};

use super::fork::fork;
use super::instance::{Extras, Files};

/// The server's socket for the agent, in [`WriteLog::folder`].
pub const SOCKET: &str = "files.sock";
/// The folder of the segments, in the same folder.
pub const SEGMENTS: &str = "segments";
/// The name of the folder with the newest records, in the folder of the instance.
const LOG_MEMORY: &str = "log-memory";
/// How long the server may take to mount.
const MOUNT_WAIT: Duration = Duration::from_secs(8);

/// The write log of an instance, as `instance.json` has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteLog {
    /// The state folder. The path has no links.
    pub state: PathBuf,
    /// The folder of the log.
    pub folder: PathBuf,
    /// Whether an fsync waits for the answer of the agent.
    pub waits: bool,
    /// How old a change may be before the log has it, milliseconds.
    pub every_ms: u32,
}

/// The socket of the file server that waits for `sync` and `syncfs` of this service.
pub(crate) fn socket_for_sync(extras: &Extras) -> Option<PathBuf> {
    extras.log.as_ref().map(|log| log.folder.join(SOCKET))
}

/// Call this in a process that becomes a part of the service.
pub(crate) fn report_sync_calls(socket: Option<&Path>) -> io::Result<()> {
    socket.map_or(Ok(()), |socket| Control::connect(socket)?.report_sync_calls())
}

/// A file server that has mounted the state folder.
#[derive(Debug)]
pub(crate) struct FileServer {
    socket: UnixStream,
    abort: File,
}

impl FileServer {
    /// Starts the server of the instance in `files`, and waits for the mount. Call it before the shim adopts orphans.
    pub(crate) fn start(files: &Files) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        // This child ends at once, so that the server has no parent below the shim.
        let child = fork([Some(theirs.as_fd()), Some(theirs.as_fd()), None], || {
            fork([None; 3], || serve_main(files.dir())).map_or_else(failed, |_| ExitCode::SUCCESS)
        })?;
        drop(theirs);
        retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?;
        socket.set_read_timeout(Some(MOUNT_WAIT))?;
        let mut message = String::new();
        BufReader::new(&socket).read_line(&mut message)?;
        let connection = match message.trim().split_once(' ') {
            Some(("ready", number)) => number.parse().map_err(io::Error::other)?,
            Some((_, why)) => return Err(io::Error::other(why)),
            None => return Err(io::Error::other("its file server has ended at once")),
        };
        Ok(Self { socket, abort: hedgerow_files::open_abort(connection)? })
    }

    /// Becomes readable when the server has ended.
    pub(crate) fn source(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Lets every call that waits for the server fail, and all later ones. It does not wait.
    pub(crate) fn abort(&self) {
        // An error means that the mount is gone.
        let _ = (&self.abort).write(b"1");
    }

    /// Tells the server to unmount and to end.
    pub(crate) fn stop(&self) {
        let _ = self.socket.shutdown(Shutdown::Write);
    }
}

fn serve_main(dir: &Path) -> ExitCode {
    let _ = rustix::thread::set_name(c"hedgerow-files");
    crate::memory::map_large_buffers();
    crate::memory::lock_heap();
    let extras = Files::new(dir).and_then(|files| Extras::load(&files)).map_err(io::Error::other);
    let prepared = extras.and_then(|extras| {
        let log = extras.log.ok_or_else(|| io::Error::other("this instance has no write log"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(log.folder.join(SEGMENTS))?;
        // Without the link, the log is on the disk.
        let _ = link_memory(dir, &log.folder.join(SEGMENTS));
        Ok(log)
    });
    prepared.map_or_else(failed, |WriteLog { state, folder, waits, every_ms }| {
        let (log, socket) = (folder.join(SEGMENTS), folder.join(SOCKET));
        hedgerow_files::serve(&hedgerow_files::Settings { state, log, socket, waits, every_ms })
    })
}

/// Gives the log an empty folder for its newest records, in the folder of the instance. That is on tmpfs, if possible.
fn link_memory(dir: &Path, segments: &Path) -> io::Result<()> {
    let (folder, link) = (dir.join(LOG_MEMORY), segments.join(hedgerow_files::LOG_MEMORY_LINK));
    let _ = fs::remove_file(&link);
    let _ = fs::remove_dir_all(&folder);

    DirBuilder::new().mode(0o700).create(&folder)?;
    symlink(folder, link)
}

fn failed(error: io::Error) -> ExitCode {
    println!("failed {error}");
    ExitCode::FAILURE
}
