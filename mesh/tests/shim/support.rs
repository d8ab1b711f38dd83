//! A board in a folder: a runtime, scripts as services, and functions that find running processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use hedgerow::clock::{self, Timer};
use hedgerow::workload::handle::Handle;
use hedgerow::workload::instance::{Instance, Limits, Mode};
use hedgerow::workload::process::{Found, ProcessRuntime, Runtime};
use hedgerow::workload::wire::Exit;
use hedgerow_testkit::process_ids;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// A test fails after waiting this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// The environment variable that overrides the path of the shim executable, if the build folder is not accessible.
pub(crate) const PROGRAM: &str = "SHIM_TEST_PROGRAM";
pub(crate) const MS: u64 = 1_000_000;
/// The kill bound in these tests: the time that the shim has to kill a service. It is long, because the machine is
/// shared.
pub(crate) const KILL_BOUND_MS: u32 = 400;
pub(crate) const KILL_BOUND: u64 = KILL_BOUND_MS as u64 * MS;
/// Long enough for a daemon to start on a busy machine.
pub(crate) const LEASE: u64 = 4_000 * MS;

pub(crate) struct Board {
    pub(crate) runtime: ProcessRuntime,
    pub(crate) folder: PathBuf,
    fifo: File,
}

impl Board {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let folder =
            hedgerow_testkit::temp_root().join(format!("hr-{}-{count}", std::process::id()));
        Self::at(&folder)
    }

    /// The board in this folder. Another process may have used it earlier.
    pub(crate) fn at(folder: &Path) -> Self {
        fs::create_dir_all(folder.join("state")).unwrap();
        let path = folder.join("fifo");
        if !path.exists() {
            rustix::fs::mknodat(
                rustix::fs::CWD,
                &path,
                rustix::fs::FileType::Fifo,
                rustix::fs::Mode::from_raw_mode(0o600),
                0,
            )
            .unwrap();
        }
        // Opened to read and write, so that opening never waits and the FIFO never ends.
        let fifo = File::options().read(true).write(true).open(path).unwrap();
        let runtime = ProcessRuntime::new(&program(), &folder.join("run")).unwrap();
        Self { runtime, folder: folder.to_owned(), fifo }
    }

    /// A service that runs `script`. In the script, `say WORD` sends a line to the test. `daemon.sh` sends the line
    /// `daemon` and never ends.
    pub(crate) fn instance(&self, script: &str) -> Instance {
        let fifo = self.folder.join("fifo").display().to_string();
        let say = format!("say() {{ echo \"$*\" > {fifo}; }}\n");
        let forever = "while :; do sleep 1000; done\n";
        fs::write(self.state("run.sh"), format!("{say}{script}\n")).unwrap();
        fs::write(self.state("daemon.sh"), format!("{say}say daemon\n{forever}")).unwrap();
        Instance {
            service: "svc".to_owned(),
            ordinal: 0,
            epoch: 7,
            node: "node".to_owned(),
            command: vec!["/bin/sh".to_owned(), "run.sh".to_owned()],
            env: BTreeMap::new(),
            folder: self.folder.join("state"),
            kill_bound_ms: KILL_BOUND_MS,
            mode: Mode::Fence,
            limits: Limits::default(),
            ports: BTreeMap::new(),
            spec: String::new(),
            isolate_pids: true,
        }
    }

    pub(crate) fn state(&self, name: &str) -> PathBuf {
        self.folder.join("state").join(name)
    }

    /// Starts `script` with a lease that outlasts the test.
    pub(crate) fn start(&self, script: &str) -> Handle {
        let until = long_lease();
        self.runtime.start(&self.instance(script), until).unwrap()
    }

    /// As [`Board::start`], and waits until the script has sent `up`.
    pub(crate) fn start_until_up(&self, script: &str) -> Handle {
        let handle = self.start(script);
        assert_eq!(self.receive(), "up");
        handle
    }

    /// Starts [`WITH_DAEMON`] without a PID namespace, and waits until the daemon runs.
    pub(crate) fn start_uncontained_daemon(&self, until: u64) -> Handle {
        let instance = Instance { isolate_pids: false, ..self.instance(WITH_DAEMON) };
        let handle = self.runtime.start(&instance, until).unwrap();
        assert_eq!(self.receive(), "daemon");
        handle
    }

    /// The next line that a service has sent with `say`.
    pub(crate) fn receive(&self) -> String {
        let mut word = Vec::new();
        loop {
            assert!(readable(&self.fifo, TIMEOUT), "the service sent no whole word, only {word:?}");
            let mut byte = [0];
            (&self.fifo).read_exact(&mut byte).unwrap();
            if byte[0] == b'\n' {
                return String::from_utf8(word).unwrap();
            }
            word.push(byte[0]);
        }
    }

    /// All processes that descend from a service of this board, even daemons. They have inherited
    /// `HEDGEROW_CONTROL`, which names this folder.
    pub(crate) fn alive(&self) -> Vec<Process> {
        let mark = format!("HEDGEROW_CONTROL={}/", self.folder.join("run").display());
        let pids = process_ids().map(u32::cast_signed);
        pids.filter(|pid| {
            let environ = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environ.windows(mark.len()).any(|window| window == mark.as_bytes())
        })
        .filter_map(Process::of)
        .collect()
    }

    /// Asserts that all processes end, also those that started after the last check.
    pub(crate) fn nothing_is_left_within(&self, wait: Duration) {
        let deadline = clock::now_ns() + wait.as_nanos() as u64;
        loop {
            let alive = self.alive();
            if alive.is_empty() {
                return;
            }
            let left = Duration::from_nanos(deadline.saturating_sub(clock::now_ns()));
            all_end_within(&alive, left);
        }
    }

    /// The only instance that `adopt` finds.
    pub(crate) fn adopt(&self) -> Found {
        let mut found = self.runtime.adopt().unwrap();
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        for found in self.runtime.adopt().into_iter().flatten() {
            if let Found::Running(mut handle) = found {
                let _ = handle.connection().abort();
                let _ = handle.connection().wait_gone(TIMEOUT);
            }
        }
        // Kills the processes in the cgroup of a shim that was aborted.
        let _ = self.runtime.adopt();
        for process in self.alive() {
            process.signal(Signal::KILL);
        }
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// The end of a lease that outlasts the test.
pub(crate) fn long_lease() -> u64 {
    clock::now_ns() + TIMEOUT.as_nanos() as u64
}

/// Waits until the service has ended.
#[track_caller]
pub(crate) fn wait_exit(handle: &mut Handle) -> Exit {
    handle.wait_exit(TIMEOUT).unwrap().unwrap()
}

/// Sends one message with its length before it.
pub(crate) fn send_json(mut socket: &UnixStream, json: &str) {
    socket.write_all(&(json.len() as u32).to_le_bytes()).unwrap();
    socket.write_all(json.as_bytes()).unwrap();
}

/// Receives one message with its length before it.
pub(crate) fn receive(mut socket: &UnixStream) -> String {
    let mut length = [0; 4];
    socket.read_exact(&mut length).unwrap();
    let mut body = vec![0; u32::from_le_bytes(length) as usize];
    socket.read_exact(&mut body).unwrap();
    String::from_utf8(body).unwrap()
}

/// The path of the shim executable.
pub(crate) fn program() -> PathBuf {
    std::env::var_os(PROGRAM).map_or(env!("CARGO_BIN_EXE_hedgerow-shim").into(), PathBuf::from)
}

/// A process with its pidfd, so that it is never mistaken for another one.
pub(crate) struct Process {
    pub(crate) pid: i32,
    fd: OwnedFd,
}

impl Process {
    pub(crate) fn of(pid: i32) -> Option<Self> {
        Some(Self { pid, fd: pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()? })
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.fd, signal);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.ends_within(Duration::ZERO)
    }

    pub(crate) fn ends_within(&self, wait: Duration) -> bool {
        readable(&self.fd, wait)
    }
}

/// Asserts that all these processes end.
pub(crate) fn all_end_within(processes: &[Process], wait: Duration) {
    let deadline = Instant::now() + wait;
    for process in processes {
        let left = deadline.saturating_duration_since(Instant::now());
        assert!(process.ends_within(left), "process {} still runs", process.pid);
    }
}

pub(crate) fn readable(fd: &impl std::os::fd::AsFd, wait: Duration) -> bool {
    let wait = Timespec::try_from(wait).unwrap();
    poll(&mut [PollFd::new(fd, PollFlags::IN)], Some(&wait)).unwrap() == 1
}

/// Waits until the lease clock has reached `at`.
pub(crate) fn sleep_until(at: u64) {
    let mut timer = Timer::new().unwrap();
    while clock::now_ns() < at {
        timer.arm(at).unwrap();
        assert!(readable(&timer, TIMEOUT));
        timer.clear();
    }
}

/// A service that starts a daemon (double fork, own session) and keeps running.
pub(crate) const WITH_DAEMON: &str = "(setsid sh daemon.sh </dev/null >/dev/null 2>&1 &)\n\
                               while :; do sleep 1000; done";
