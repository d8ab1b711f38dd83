//! The folder of `demo --stay`. Each user has one, so that `demo unplug` finds it. The demo that runs holds a lock on it.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use hedgerow::control::ShortPath;
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;

use super::folder_error;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::tools::demo::board::this_program;
use crate::tools::demo::testbed::{Folder, base};

/// The socket for `unplug` and `plug`. It also marks a folder as that of a demo.
const SOCKET: &str = "demo.sock";
const LEFT_OVER: &str = "it has other files, which you may remove";
/// How long the files of an earlier demo may take to be removed.
const REMOVED_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The folder, for one demo.
pub(super) struct Claim {
    pub(super) folder: Folder,
    pub(super) control: UnixListener,
    pub(super) guard: Guard,
}

/// The lock, and a process that cleans up if the demo is killed. Leases alone would not end every service: the person
/// may have started one that runs everywhere.
pub(super) struct Guard {
    cleaner: Child,
    _lock: File,
}

impl Drop for Guard {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.cleaner.kill();
        let _ = self.cleaner.wait();
    }
}

pub(super) fn path() -> Outcome<PathBuf> {
    Ok(base()?.join(format!("hedgerow-demo-{}", geteuid().as_raw())))
}

/// Takes the folder, and removes what a killed demo has left there.
///
/// # Errors
/// A demo runs, or the folder cannot be used.
pub(super) async fn claim() -> Outcome<Claim> {
    let path = path()?;
    let lock = lock_empty(&path).await?;
    let folder = Folder::at(path.clone());
    let control = ShortPath::of(&path.join(SOCKET))
        .and_then(|short| UnixListener::bind(short.path()))
        .map_err(|error| folder_error("make a socket in", &path, error))?;
    let cleaner = Command::new(this_program()?)
        .args(["demo", "clean-up"])
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| Failure::failed(format!("cannot start a process: {error}")))?;
    Ok(Claim { folder, control, guard: Guard { cleaner, _lock: lock } })
}

/// Waits until the demo has died, which closes standard input. Then removes its processes and files.
///
/// # Errors
/// The next demo has the folder already.
pub(super) async fn clean_up() -> Outcome {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    // The kernel kills the agents meanwhile.
    sleep(POLL_INTERVAL).await;
    let path = path()?;
    let _lock = lock_empty(&path).await?;
    fs::remove_dir(&path).map_err(|error| folder_error("remove", &path, error))
}

/// Connects to the demo of this user. None: no demo runs.
pub(super) async fn connect() -> Option<UnixStream> {
    let path = path().ok()?;
    fs::symlink_metadata(&path).ok().filter(is_private)?;
    UnixStream::connect(ShortPath::of(&path.join(SOCKET)).ok()?.path()).await.ok()
}

async fn lock_empty(path: &Path) -> Outcome<File> {
    let begun = Instant::now();
    while begun.elapsed() < REMOVED_WITHIN && connect().await.is_none() {
        match try_lock(path).map_err(|error| folder_error("use the folder", path, error))? {
            Some(_lock) if path.join(SOCKET).exists() => {
                drop(Folder::at(path.to_owned()));
                if path.join(SOCKET).exists() {
                    return Err(folder_error("use the folder", path, LEFT_OVER));
                }
            }
            Some(lock) if fs::read_dir(path).is_ok_and(|mut it| it.next().is_none()) => {
                return Ok(lock);
            }
            Some(_) => return Err(folder_error("use the folder", path, LEFT_OVER)),
            None => sleep(POLL_INTERVAL).await,
        }
    }
    let message = format!(
        "`hedgerow demo --stay` runs already, in {}; use that demo, or end it with Ctrl-C in its terminal",
        path.display()
    );
    Err(Failure::new(Exit::Failed, "demo-runs", message))
}

/// Creates and locks the folder. None: another process has it, or has just removed it.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(None) };
    // Everybody can create this name in /tmp.
    if !is_private(&found) {
        return Err(io::Error::other("it exists, and is not a private folder of this user"));
    }
    let Ok(lock) = File::open(path) else { return Ok(None) };
    if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Ok(None);
    }
    let locked = lock.metadata()?.ino();
    Ok(fs::symlink_metadata(path).is_ok_and(|it| it.ino() == locked).then_some(lock))
}

fn is_private(found: &fs::Metadata) -> bool {
    found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0
}
