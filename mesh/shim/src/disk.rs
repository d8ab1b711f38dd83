//! The files of an instance that belong on disk, and the process that writes them.
//!
//! An SD card can stall for seconds, and a process that writes to it blocks all that time. The shim must not block,
//! because it enforces the deadline of the lease. So another process, the *writer*, writes the output and the exit
//! status of the service. The launcher starts both processes, connected by a socket. The writer is not a child of the
//! shim: all descendants of the shim belong to the service and die with it.
//!
//! While the disk stalls, the socket fills up. Then the shim reads no further output, and the service waits
//! when it writes more.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::fs::{FlockOperation, flock};
use rustix::net::{SendFlags, send};

use super::client::{after, ready_before};
use super::frames::Frames;
use super::init::{receive, stdin_socket};
use super::instance::{Extras, Files, replace};
use super::logs::{Logs, Stream};
use super::peers::would_wait;

/// The shim has locked the folder, so the writer may prepare the files.
const BEGIN: u8 = b'b';
const OUT: u8 = b'o';
const ERR: u8 = b'e';
/// The content of `exit.json`.
const EXIT: u8 = b'x';

/// The shim's end of the socket to the writer. Only [`Disk::open`], [`Disk::close`] and [`Disk::flush_remaining`] block.
#[derive(Debug)]
pub(crate) struct Disk {
    socket: UnixStream,
    unsent: Vec<u8>,
    /// Lines that the writer could not write.
    lost: u64,
    /// Lines that came when the writer was gone.
    unread: u64,
    gone: bool,
}

/// Why the files of an instance were not prepared.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error("cannot reach the process that writes logs: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the disk with the logs did not answer within {PREPARE_WAIT:?}")]
    Timeout,
}

impl Disk {
    /// Tells the writer, at file descriptor 0, to prepare the files. The start of a service may wait for the disk,
    /// because the service's own files are on that disk, too.
    pub(crate) fn open() -> Result<Self, DiskError> {
        let socket = stdin_socket()?;
        socket.set_nonblocking(true)?;
        let (unsent, gone) = (Vec::new(), false);
        let mut disk = Self { socket, unsent, lost: 0, unread: 0, gone };
        disk.push(BEGIN, &[]);
        if !ready_before(&disk.socket, PollFlags::IN, after(PREPARE_WAIT))? {
            return Err(DiskError::Timeout);
        }
        let mut count = [0; COUNT_BYTES];
        disk.socket.read_exact(&mut count)?;
        Ok(disk)
    }

    /// The socket, to be polled while [`Disk::is_full`].
    pub(crate) fn source(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Whether the writer does not keep up.
    pub(crate) fn is_full(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Sends output of the service to the writer.
    pub(crate) fn take(&mut self, stream: Stream, bytes: &[u8]) {
        if self.gone {
            self.unread += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
            return;
        }
        self.push(if stream == Stream::Out { OUT } else { ERR }, bytes);
        self.read_reports();
    }

    /// Sends as many queued bytes as the socket accepts.
    pub(crate) fn flush(&mut self) {
        while !self.unsent.is_empty() {
            match self.socket.write(&self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if would_wait(&error) => return,
                Err(_) => {
                    self.gone = true;
                    self.unsent.clear();
                }
            }
        }
    }

    /// Output lines that are in no file.
    pub(crate) fn lines_lost(&mut self) -> u64 {
        self.read_reports();
        self.lost + self.unread
    }

    /// Sends the exit status, and waits briefly until all files are written. After a timeout, the writer continues on
    /// its own.
    pub(crate) fn close(&mut self, exit: &[u8]) {
        self.push(EXIT, exit);
        let deadline = after(CLOSE_WAIT);
        if !self.flush_before(deadline) {
            return;
        }
        let _ = self.socket.shutdown(Shutdown::Write);
        while !self.gone && ready_before(&self.socket, PollFlags::IN, deadline).unwrap_or(false) {
            self.read_reports();
        }
    }

    /// Waits until the writer has received everything, which takes time on a busy computer. The service and its lease
    /// have ended, and all agents know that, so this wait delays nothing else.
    pub(crate) fn flush_remaining(mut self) {
        self.flush_before(after(FINAL_FLUSH_WAIT));
    }

    /// Waits until the writer has everything. False if that took too long.
    fn flush_before(&mut self, deadline: u64) -> bool {
        while self.is_full() {
            match ready_before(&self.socket, PollFlags::OUT, deadline) {
                Ok(true) => self.flush(),
                Ok(false) | Err(_) => return false,
            }
        }
        true
    }

    fn push(&mut self, kind: u8, bytes: &[u8]) {
        self.unsent.extend(hedgerow_sys::frame::encode(&[&[kind], bytes].concat()));
        self.flush();
    }

    /// Reads how many lines were lost.
    fn read_reports(&mut self) {
        let mut count = [0; COUNT_BYTES];
        loop {
            match self.socket.read(&mut count) {
                Ok(COUNT_BYTES) => self.lost = u64::from_le_bytes(count),
                Err(error) if would_wait(&error) => return,
                Ok(_) | Err(_) => {
                    self.gone = true;
                    return;
                }
            }
        }
    }
}

/// The main function of the writer.
pub(crate) fn writer_main(dir: &Path) -> ExitCode {
    match write(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the process that writes logs: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write(dir: &Path) -> io::Result<()> {
    let _ = rustix::thread::set_name(c"hedgerow-writer");
    let (mut shim, mut frames) = (stdin_socket()?, Frames::new(MESSAGE_BYTES_MAX));
    if receive(&mut shim, &mut frames)?.is_none() {
        // Another shim has locked the folder.
        return Ok(());
    }
    crate::memory::lock_program(drop);
    let files = Files::find(dir).map_err(io::Error::other)?;
    let containers = Extras::load(&files).unwrap_or_default().containers;
    // The writer of the earlier shim may still wait for the disk.
    let folder = File::open(files.disk())?;
    flock(&folder, FlockOperation::LockExclusive)?;
    let _ = fs::remove_file(files.exit());
    let mut logs = Logs::open(files.disk(), &containers);
    shim.write_all(&0_u64.to_le_bytes())?;
    let (mut report, mut exit) = (0, None);
    while let Some(message) = receive(&mut shim, &mut frames)? {
        match message.split_first() {
            Some((&OUT, bytes)) => logs.take(Stream::Out, bytes),
            Some((&ERR, bytes)) => logs.take(Stream::Err, bytes),
            Some((&EXIT, bytes)) => exit = Some(bytes.to_vec()),
            _ => {}
        }
        if logs.lines_lost() != report {
            report = logs.lines_lost();
            // If the socket is full, the shim has not read the last numbers either.
            let _ = send(&shim, &report.to_le_bytes(), SendFlags::DONTWAIT);
        }
    }
    logs.finish();
    exit.map_or(Ok(()), |exit| replace(&files.exit(), &exit))
}

/// How long a start waits for the disk. It is less than the agent waits for the shim.
const PREPARE_WAIT: Duration = Duration::from_secs(8);
/// How long the report of an exit may wait for the disk. All processes of the service are dead by then.
const CLOSE_WAIT: Duration = Duration::from_millis(300);
/// How long the last output may wait for the disk. After that, it is lost.
const FINAL_FLUSH_WAIT: Duration = Duration::from_secs(60);
const COUNT_BYTES: usize = 8;
/// More than the shim reads at once.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
