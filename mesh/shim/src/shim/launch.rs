//! Starts a shim: detaches it from the agent, locks its folder, and opens its sockets.
//!
//! The launcher, `shim --dir FOLDER`, creates a new session. There it starts the main shim process (`--serve`), the
//! process that writes to the disk (`--write`), and the process that manages the floating IP addresses, if there are
//! any (`--address`). The launcher waits until the shim listens, and exits. So the agent is not the shim's parent and
//! need not reap it, and the exit code tells the agent whether the shim has started.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use hedgerow_sys::clock::{self, Timer};
use rustix::fs::{FlockOperation, flock};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{getpriority_process, setpriority_process};

use super::{ABANDONED_NS, NAME, Shim, TICK_NS};
use crate::commits::Commits;
use crate::deadline::Deadline;
use crate::disk::{Disk, DiskError};
use crate::file_server::FileServer;
use crate::init::SELF;
use crate::instance::{Extras, Files, Instance, InstanceError};
use crate::lease::LeaseWriter;
use crate::memory;
use crate::peers::Peers;
use crate::wire::Phase;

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

/// `shim --dir FOLDER --serve`: the main shim process.
pub(crate) fn serve_main(dir: &Path) -> ExitCode {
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
    close_on_exec().map_err(failed)?;
    let error_log = File::create(files.complaints()).map_err(failed)?;
    let spawn = |flag: &str, input: Stdio, out: Stdio| {
        Command::new(SELF)
            .args(["shim", "--dir"])
            .arg(files.dir())
            .arg(flag)
            .current_dir("/")
            .stdin(input)
            .stdout(out)
            .stderr(error_log.try_clone()?)
            .spawn()
    };
    let (to_disk, from_shim) = UnixStream::pair().map_err(failed)?;
    spawn("--write", OwnedFd::from(from_shim).into(), Stdio::null()).map_err(failed)?;
    let mut shim =
        spawn("--serve", OwnedFd::from(to_disk).into(), Stdio::piped()).map_err(failed)?;
    let mut message = String::new();
    if let Some(out) = shim.stdout.take() {
        BufReader::new(out).read_line(&mut message).map_err(failed)?;
    }
    match message.trim() {
        READY => {
            let extras = Extras::load(&files)?;
            if !extras.addresses.is_empty()
                && let Err(error) = spawn("--address", Stdio::null(), Stdio::null())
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

/// Sets close-on-exec on the file descriptors that the agent has inherited without that flag. Otherwise the shim would
/// keep them open for years: the end of a pipe for which another program waits, or a port.
fn close_on_exec() -> io::Result<()> {
    for entry in fs::read_dir("/proc/self/fd")? {
        let name = entry?.file_name();
        let Some(number) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        if number > 2 {
            #[expect(unsafe_code, reason = "safe Rust cannot name a descriptor it did not open")]
            // SAFETY: borrowed for one fcntl. It was just listed as open, and this process has one thread, so
            // no other code closes it meanwhile.
            let fd = unsafe { BorrowedFd::borrow_raw(number) };
            fcntl_setfd(fd, FdFlags::CLOEXEC)?;
        }
    }
    Ok(())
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
