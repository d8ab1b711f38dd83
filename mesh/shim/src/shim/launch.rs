//! Starts a shim: detaches it from the agent, locks its folder, and opens its sockets.
//!
//! The launcher, `shim --dir FOLDER`, creates a new session. There it forks the main shim process, the process that
//! writes to the disk, and the process that manages the floating IP addresses, if there are any. The launcher waits
//! until the shim listens, and exits. So the agent is not the shim's parent and need not reap it, and the exit code
//! tells the agent whether the shim has started.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hedgerow_sys::clock::{self, Timer};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{getpriority_process, setpriority_process};

use super::{ABANDONED_NS, NAME, Shim, TICK_NS};
use crate::commits::Commits;
use crate::deadline::Deadline;
use crate::disk::{Disk, DiskError};
use crate::file_server::FileServer;
use crate::fork::fork;
use crate::instance::{Extras, Files, Instance, InstanceError};
use crate::lease::LeaseWriter;
use crate::peers::Peers;
use crate::wire::Phase;
use crate::{address, disk, memory};

/// Why a shim does not start, or cannot continue.
#[derive(Debug, thiserror::Error)]
enum LaunchError {
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("cannot mount its state folder for the write log: {0}")]
    FileServer(#[source] io::Error),
    #[error("cannot start a shim in {}: {source}", dir.display())]
    Spawn { dir: PathBuf, source: io::Error },
    #[error("cannot use {}: {source}", dir.display())]
    Folder { dir: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    LockFile { path: PathBuf, source: io::Error },
    #[error("another shim runs in {}: adopt it", dir.display())]
    Locked { dir: PathBuf },
    #[error("the shim died at once; see {}", error_log.display())]
    Died { error_log: PathBuf },
    /// The error of the main shim process, as that process has printed it.
    #[error("{0}")]
    Reported(String),
    #[error("shim: {0}")]
    Serve(#[source] io::Error),
}

/// `shim --dir FOLDER`: starts the main shim process and returns when it listens.
pub(crate) fn launch_main(dir: &Path) -> ExitCode {
    match launch(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// The main shim process.
fn serve_main(dir: &Path) -> ExitCode {
    let served = Shim::open(dir).and_then(|shim| {
        println!("{READY}");
        shim.serve().map_err(LaunchError::Serve)
    });
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error}");
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn launch(dir: &Path) -> Result<(), LaunchError> {
    // Leave the agent's session, so that no signal to the agent's group or terminal reaches the shim.
    let _ = rustix::process::setsid();
    memory::lower_oom_score();
    let files = Files::new(dir)?;
    let failed = |source| LaunchError::Spawn { dir: dir.to_owned(), source };
    std::env::set_current_dir("/").map_err(failed)?;
    let error_log = File::create(files.complaints()).map_err(failed)?;
    let null = File::options().read(true).write(true).open("/dev/null").map_err(failed)?;
    let spawn = |main: fn(&Path) -> ExitCode, input: BorrowedFd<'_>, out: BorrowedFd<'_>| {
        fork([input, out, error_log.as_fd()].map(Some), || main(files.dir()))
    };
    let (to_disk, from_shim) = UnixStream::pair().map_err(failed)?;
    let (out, shim_out) = io::pipe().map_err(failed)?;
    spawn(disk::writer_main, from_shim.as_fd(), null.as_fd()).map_err(failed)?;
    spawn(serve_main, to_disk.as_fd(), shim_out.as_fd()).map_err(failed)?;
    drop((to_disk, from_shim, shim_out));
    let mut message = String::new();
    BufReader::new(out).read_line(&mut message).map_err(failed)?;
    match message.trim() {
        READY => {
            let extras = Extras::load(&files)?;
            if !extras.addresses.is_empty()
                && let Err(error) = spawn(address::keeper_main, null.as_fd(), null.as_fd())
            {
                // The service runs anyway.
                let _ = writeln!(&error_log, "no floating address: {error}");
            }
            Ok(())
        }
        "" => Err(LaunchError::Died { error_log: files.complaints() }),
        problem => Err(LaunchError::Reported(problem.to_owned())),
    }
}

impl Shim {
    fn open(dir: &Path) -> Result<Self, LaunchError> {
        let files = Files::find(dir)?;
        let failed = |source| LaunchError::Folder { dir: files.dir().to_owned(), source };
        fs::set_permissions(files.dir(), fs::Permissions::from_mode(0o700)).map_err(failed)?;
        let lock = lock(&files)?;
        let instance = Instance::load(&files)?;
        let extras = Extras::load(&files)?;
        let disk = Disk::open()?;
        let file_server = extras.log.as_ref().map(|_| FileServer::start(&files));
        let file_server = file_server.transpose().map_err(LaunchError::FileServer)?;
        let _ = rustix::thread::set_name(NAME);
        // The writer locks the rest of the program: this process may neither wait for the disk nor start a thread.
        memory::lock_used_pages();
        // The shim must run before other processes when the deadline comes. The service gets the old priority
        // back.
        let nice = getpriority_process(None).unwrap_or(0);
        let _ = setpriority_process(None, NICE.min(nice));
        let now = clock::now_ns();
        let lease_file = LeaseWriter::create(&files.lease(), instance.epoch).map_err(failed)?;
        let commits = Commits::new(listen(&files.control()).map_err(failed)?);
        // The service may run as another user. The folder stays private, and these two files are made visible only to
        // the service.
        for (path, mode) in [(files.lease(), 0o644), (files.control(), 0o666)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed)?;
        }
        Ok(Self {
            lock,
            nice,
            boot_id: clock::boot_id().map_err(failed)?,
            timer: Timer::new().map_err(failed)?,
            deadline: Deadline::new(instance.kill_bound_ns(), instance.mode),
            lease_file,
            peers: Peers::new(listen(&files.socket()).map_err(failed)?),
            commits,
            disk,
            file_server,
            sync_socket: crate::file_server::socket_for_sync(&extras),
            run: None,
            phase: Phase::Waiting,
            start_caller: None,
            refusal: None,
            freezing: Vec::new(),
            frozen: false,
            pauses: extras.pauses,
            pause: None,
            stop_at: None,
            killing: None,
            tick_at: now + TICK_NS,
            abandoned_at: now + ABANDONED_NS,
            woken_late_max_ns: 0,
            address_fault: String::new(),
            is_finished: false,
            files,
            instance,
            data: extras.data,
            owner: extras.owner,
        })
    }
}

fn lock(files: &Files) -> Result<File, LaunchError> {
    let path = files.lock();
    let file = File::create(&path).map_err(|source| LaunchError::LockFile { path, source })?;
    let mut tries = 0;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        // The earlier shim may still be telling its agents how the service ended.
        if tries == LOCK_TRIES_MAX {
            return Err(LaunchError::Locked { dir: files.dir().to_owned() });
        }
        tries += 1;
        std::thread::sleep(LOCK_RETRY);
    }
    Ok(file)
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    // No other shim uses this file: the folder is locked.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

const READY: &str = "ready";
const LOCK_RETRY: Duration = Duration::from_millis(20);
/// Enough to wait three times as long as an ending shim waits for its agents.
const LOCK_TRIES_MAX: u32 = 150;
/// The priority of a shim and its helpers, if it may be raised. They run only for microseconds.
const NICE: i32 = -15;
