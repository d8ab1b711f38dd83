//! Starts a server in a mount namespace that only the test's thread and its children have.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use hedgerow_files::Settings;
use hedgerow_files::wire::{self, Control, Progress, Request};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::{CkptId, log};
use hedgerow_sys::beneath::Folder;
use hedgerow_testkit::{TempDir, skip, temp_root};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{OFlags, SeekFrom};
use rustix::mount::MountPropagationFlags;
use rustix::net::{RecvFlags, SendFlags};
use rustix::thread::UnshareFlags;

use crate::snapshot::assert_same;

/// Not a test: the main function of the server's process.
#[test]
fn server_process() {
    if let Ok(settings) = std::env::var(SETTINGS) {
        println!();
        let code = hedgerow_files::serve(&serde_json::from_str(&settings).unwrap());
        std::process::exit(i32::from(code != std::process::ExitCode::SUCCESS));
    }
}

/// A temporary folder with an empty `state` in it.
pub(crate) struct Fixture {
    pub(crate) settings: Settings,
    pub(crate) folder: TempDir,
}

impl Fixture {
    /// None: this computer cannot mount, and the test is skipped.
    pub(crate) fn new() -> Option<Fixture> {
        if let Err(why) = hedgerow_files::check() {
            skip(&why.to_string());
            return None;
        }
        #[expect(unsafe_code, reason = "unsafe only because of FILES")]
        // SAFETY: The descriptors stay shared.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        rustix::mount::mount_change("/", private).unwrap();
        let folder = tempfile::Builder::new().prefix("files test").tempdir_in(temp_root()).unwrap();
        let top = folder.path().canonicalize().unwrap();
        rustix::fs::chmod(&top, 0o755.into()).unwrap();
        let (state, log, socket) = (top.join("state"), top.join("log"), top.join("socket"));
        fs::create_dir(&state).unwrap();
        Some(Fixture {
            settings: Settings { state, log, socket, waits: true, every_ms: 200 },
            folder,
        })
    }

    /// Starts the server. Returns the process and its `ready` or `failed` line.
    pub(crate) fn spawn(&self) -> (Child, String) {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "harness::server_process", "--nocapture"])
            .env(SETTINGS, serde_json::to_string(&self.settings).unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let line = lines.find(|line| line.starts_with("ready ") || line.starts_with("failed "));
        (child, line.unwrap())
    }

    /// Copies the state folder as it is, mounts, and begins the log with the state [`FIRST`].
    pub(crate) fn serve(self) -> Served {
        copy(&self.settings.state, &self.folder.path().join("copy"));
        remove_pipes(&self.folder.path().join("copy"));
        let (child, line) = self.spawn();
        let connection = line.strip_prefix("ready ").expect(&line).parse().unwrap();
        let (alive, ended) = mpsc::channel();
        let mut abort = hedgerow_files::open_abort(connection).unwrap();
        thread::spawn(move || {
            if ended.recv_timeout(TEST_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
                let _ = abort.write_all(b"1");
            }
        });
        let control = Control::connect(&self.settings.socket).unwrap();
        let served = Served { child, connection, control, _alive: alive, fixture: self };
        served.cut(FIRST);
        served
    }
}

pub(crate) struct Served {
    pub(crate) child: Child,
    pub(crate) connection: u32,
    pub(crate) control: Control,
    _alive: mpsc::Sender<()>,
    pub(crate) fixture: Fixture,
}

impl Served {
    pub(crate) fn new() -> Option<Served> {
        Fixture::new().map(Fixture::serve)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.fixture.settings.state.join(name)
    }

    /// Opens a file until the kernel does that alone. False: this kernel cannot, and the test is skipped.
    pub(crate) fn leave_opens_to_kernel(&self) -> bool {
        if !has_linux((6, 19)) {
            return false;
        }

        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let hole = rustix::fs::open(self.path(""), flags, 0o600.into()).unwrap();
        rustix::fs::ftruncate(&hole, 4096).unwrap();
        let path = format!("/proc/self/fd/{}", hole.as_raw_fd());
        // A server that sees no opens reports no holes.
        eventually(|| {
            (0..100).for_each(|_| drop(fs::File::open(&path).unwrap()));
            rustix::fs::seek(&hole, SeekFrom::Data(0)).is_ok()
        });
        fs::File::open(&path).is_ok()
    }

    pub(crate) fn backing(&self) -> Folder {
        self.control.backing().unwrap()
    }

    pub(crate) fn cut(&self, id: CkptId) {
        self.control.hold().unwrap();
        self.control.cut(id).unwrap();
        self.control.release().unwrap();
    }

    pub(crate) fn follow(&self) -> Follower {
        Follower(wire::follow(&self.fixture.settings.socket).unwrap())
    }

    /// Checks that the mount equals the backing folder, and that the copy does after a replay of the log. Call this
    /// only once.
    pub(crate) fn assert_replays(&self) {
        assert!(self.control.flush().unwrap().end.is_some(), "the log is broken");
        let (copy, backing) = (self.fixture.folder.path().join("copy"), self.backing());
        log::replay(&self.fixture.settings.log, FIRST, &copy, RestoreOptions::default()).unwrap();
        assert_same(&backing.proc_path(), &self.path(""), |_| true);
        assert_same(&backing.proc_path(), &copy, |entry| !entry.is_special());
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
        let _ = hedgerow_files::unmount_dead(&self.fixture.settings.state);
    }
}

pub(crate) struct Follower(pub(crate) OwnedFd);

impl Follower {
    /// Waits for the first progress report that satisfies `predicate`.
    pub(crate) fn until(&self, predicate: impl Fn(&Progress) -> bool) -> Progress {
        loop {
            let progress = self.next().unwrap();
            if predicate(&progress) {
                return progress;
            }
        }
    }

    pub(crate) fn next(&self) -> std::io::Result<Progress> {
        let fds = &mut [PollFd::new(&self.0, PollFlags::IN)];
        assert_eq!(poll(fds, Some(&TIMEOUT.try_into().unwrap())), Ok(1), "no progress came");
        let mut packet = [0; wire::PACKET_BYTES_MAX];
        let (length, _) = rustix::net::recv(&self.0, &mut packet, RecvFlags::empty())?;
        Progress::decode(&packet[..length])
    }

    pub(crate) fn answer(&self, ticket: u64) {
        rustix::net::send(&self.0, &Request::Answer { ticket }.encode(), SendFlags::empty())
            .unwrap();
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Removes the FIFOs, which are not part of a state.
fn remove_pipes(folder: &Path) {
    let time = folder.metadata().unwrap().modified().unwrap();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap() {
            kind if kind.is_dir() => remove_pipes(&entry.path()),
            kind if kind.is_fifo() => fs::remove_file(entry.path()).unwrap(),
            _ => {}
        }
    }
    fs::File::open(folder).unwrap().set_modified(time).unwrap();
}

pub(crate) fn has_linux(version: (u32, u32)) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut numbers = release.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
    let is_new = (numbers.next().unwrap(), numbers.next().unwrap()) >= version;
    if !is_new {
        hedgerow_testkit::skip(&format!("needs Linux {}.{}", version.0, version.1));
    }
    is_new
}

#[track_caller]
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "it did not happen");
        thread::sleep(Duration::from_millis(5));
    }
}

#[track_caller]
pub(crate) fn assert_blocked<T>(threads: &[JoinHandle<T>]) {
    thread::sleep(Duration::from_millis(300));
    assert!(!threads.iter().any(JoinHandle::is_finished), "a call has returned too early");
}

/// Runs `act` in a thread of this user and group, without privileges.
pub(crate) fn as_user<T: Send>(id: u32, act: impl FnOnce() -> T + Send) -> T {
    let (uid, gid) = (rustix::fs::Uid::from_raw(id), rustix::fs::Gid::from_raw(id));
    thread::scope(|scope| {
        let user = scope.spawn(|| {
            rustix::thread::set_thread_groups(&[]).unwrap();
            rustix::thread::set_thread_res_gid(gid, gid, gid).unwrap();
            rustix::thread::set_thread_res_uid(uid, uid, uid).unwrap();
            act()
        });
        user.join().unwrap()
    })
}

#[expect(unsafe_code, reason = "a mapping")]
pub(crate) fn map(file: &fs::File) -> memmap2::MmapMut {
    // SAFETY: The tests shorten no file while it is mapped, and change it only through the mapping.
    unsafe { memmap2::MmapMut::map_mut(file) }.unwrap()
}

pub(crate) fn open(path: impl AsRef<Path>) -> std::io::Result<fs::File> {
    fs::File::options().read(true).write(true).create(true).truncate(false).open(path)
}

pub(crate) const FIRST: CkptId = CkptId { epoch: 1, seq: 1 };
const SETTINGS: &str = "HEDGEROW_TEST_FILE_SERVER";
const TIMEOUT: Duration = Duration::from_secs(20);
/// After this time, the FUSE connection is aborted, which unblocks a test that hangs.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
