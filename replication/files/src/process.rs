//! The startup and shutdown of the file server's process.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use fuser::{Config, Session, SessionACL};
use hedgerow_replication::log::Writer;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::guard;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FlockOperation, Mode};
use rustix::io::retry_on_intr;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};

use crate::detached::Detached;
use crate::fuse::{REQUEST_BYTES_MAX, Requests};
use crate::journal::{self, Journal, Waker};
use crate::listener::{self, Listener};
use crate::mount::{self, Mounted};
use crate::server::Server;
use crate::{Settings, control, kernel_opens, pages, syncs, writeback};

/// The main function of a file server's process. The process must exit when it returns.
///
/// The server mounts, listens, and then writes one line on stdout: `ready N` or `failed TEXT`. `N` is the number of the
/// FUSE connection, for [`open_abort`](crate::open_abort). When stdin closes or the connection is aborted, the server
/// removes its socket and its mount, syncs the last changes, and returns.
pub fn serve(settings: &Settings) -> ExitCode {
    let running = match Running::start(settings) {
        Ok(running) => running,
        Err(text) => {
            let _ = writeln!(io::stdout(), "failed {}", text.replace('\n', " "));
            return ExitCode::FAILURE;
        }
    };
    let written = writeln!(io::stdout(), "ready {}", running.mounted.connection);
    match written.and_then(|()| io::stdout().flush()).and_then(|()| running.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "the file server ends: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The socket is removed before the mount, since the next server may start as soon as the mount is gone.
struct Running {
    listener: Listener,
    mounted: Mounted,
    server: Arc<Server>,
    /// Signalled when the connection to the kernel has ended.
    ended: Arc<Waker>,
    lock: &'static OwnedFd,
}

impl Running {
    fn start(settings: &Settings) -> Result<Running, String> {
        let Settings { state, log, socket, .. } = settings;
        let could_not = |doing: &'static str, path: &Path| {
            let path = path.display().to_string();
            move |error: io::Error| format!("could not {doing} {path}: {error}")
        };
        mount::check()?;
        if log.starts_with(state) || socket.starts_with(state) {
            return Err("the log and the socket must lie outside of the state folder".into());
        }
        prepare_process();
        let detach = |name| Detached::start(name).map_err(could_not("start a server for", state));
        let (flusher, watcher) = (detach("pages")?, detach("closes")?);
        // A detached thread that started later would keep the lock of a killed server.
        let lock = listener::lock_beside(socket).map_err(could_not("mount over", state))?;
        // Leak the file: the workers outlive every value that could own the lock.
        let lock = Box::leak(Box::new(lock));
        mount::check_mount_point(state).map_err(could_not("mount over", state))?;
        let backing = Folder::open_real(state).map_err(could_not("open", state))?;
        let writer = Writer::new(log).map_err(could_not("begin a log in", log))?;
        let interval = Duration::from_millis(settings.every_ms.max(EVERY_MS_MIN).into());
        let guard = log.ancestors().nth(2).unwrap_or(log).join(guard::FOLDER);
        let server = Journal::new(writer, interval / 4)
            .and_then(|journal| Server::new(backing, journal, &guard, settings.waits))
            .map_err(could_not("open", state))?;
        let (mounted, device) =
            Mounted::new(state, &server.backing).map_err(could_not("mount over", state))?;
        umask(Mode::from_raw_mode(0o177));
        let listener = Listener::new(socket).map_err(could_not("listen at", socket))?;
        // From here on, only the umask in each request applies.
        umask(Mode::empty());
        let server = Arc::new(server);
        // The rest of the interval is for the disk.
        let delay = interval * 4 / 5;
        let ended = spawn_threads(&server, device, delay).map_err(could_not("serve", state))?;
        // With more, each page fault in a mapped file would read more of a slow card.
        mounted.set_readahead(REQUEST_BYTES_MAX);

        let root = mounted.root.proc_path();
        watcher.begin(server.clone(), move |server| kernel_opens::run(server, &root));
        let root = mounted.root.proc_path();
        // A mapped page then waits up to a quarter of the interval for the ticker.
        flusher.begin(server.clone(), move |server| pages::run(server, &root, interval * 3 / 4));
        Ok(Running { listener, mounted, server, ended, lock })
    }

    fn run(self) -> io::Result<()> {
        let stdin = io::stdin();
        loop {
            let mut fds = [stdin.as_fd(), self.ended.as_fd(), self.listener.as_fd()]
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            retry_on_intr(|| poll(&mut fds, None))?;
            let [input, ended, connection] = fds.map(|fd| !fd.revents().is_empty());
            if ended || input && !matches!(rustix::io::read(&stdin, &mut [0; 64]), Ok(1..)) {
                if self.server.finish() {
                    // Without these notes, the next scan reads the changed files completely.
                    let _ = self.server.verifier.save();
                    // The last sync may take long, and neither the shim nor the next server waits for it.
                    drop((self.listener, self.mounted));
                    let _ = rustix::fs::flock(self.lock, FlockOperation::Unlock);
                    let _ = rustix::net::shutdown(&stdin, rustix::net::Shutdown::Write);
                    self.server.writeback.release_all();
                    writeback::round(&self.server);
                }
                return Ok(());
            }
            if connection && let Some(socket) = self.listener.accept() {
                control::spawn(&self.server, socket, Some(self.mounted.connection));
            }
        }
    }
}

fn prepare_process() {
    // Abort on a panic. If only one thread died, the service could block forever.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    let limit = |count| Rlimit { current: count, maximum: count };
    let allowed = getrlimit(Resource::Nofile).maximum;
    if setrlimit(Resource::Nofile, limit(allowed.max(Some(DESCRIPTORS)))).is_err() {
        let _ = setrlimit(Resource::Nofile, limit(allowed));
    }
    // Each worker has a buffer of 16 MiB, and touches only its start.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

fn spawn_threads(
    server: &Arc<Server>,
    device: OwnedFd,
    sync_delay: Duration,
) -> io::Result<Arc<Waker>> {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    config.n_threads = Some(WORKERS);
    let session = Session::from_fd(Requests(server.clone()), device, SessionACL::All, config)?;
    let ended = Arc::new(Waker::new()?);
    let waker = ended.clone();
    thread::Builder::new().name("session".into()).spawn(move || {
        if let Err(error) = session.run() {
            let _ = writeln!(
                io::stderr(),
                "the file server has lost its connection to the kernel: {error}"
            );
        }
        waker.wake();
    })?;
    let (server, syncing) = (server.clone(), server.clone());
    thread::Builder::new()
        .name("writeback".into())
        .spawn(move || writeback::run(&syncing, sync_delay))?;
    thread::Builder::new().name("ticker".into()).spawn(move || journal::tick(&server))?;
    Ok(ended)
}

/// Two workers are left for other requests, however slowly the disk takes fsyncs and bulk data.
const WORKERS: usize = syncs::PARALLEL_MAX + 3;
const DESCRIPTORS: u64 = 1 << 20;
const EVERY_MS_MIN: u32 = 4;
