//! Saves and restores the memory of containers with CRIU, as a part of the replicated state (`keep = "memory"`).
//!
//! ```text
//! agent ── connects ──▶ supervisor: CRIU stops all processes and writes their memory into the state folder
//!       ◀── "still" ──  (they are paused: the agent reads the files of the same moment)
//!       ── hangs up ──▶ they continue
//! ```
//!
//! CRIU's images are valid only together with the files of the same moment. So the marker [`saved::CONSISTENT`] exists
//! only while the agent reads the files: a captured state has the marker, and the live state folder does not.

pub mod freeze;
pub mod probe;
mod saved;

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hedgerow_core::base::id::Digest16;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::tasks::spawn_blocking;
use rustix::fs::{FlockOperation, flock};
use rustix::mount::{MountFlags, mount};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::process::Child;
use tokio::time::timeout;

pub use self::saved::discard;
use super::container::{Group, State, States};
use super::error::{DumpError, InContainer, RuncError};
use super::pages;
use super::plan::{FOLDER, Plan};
use super::process::Process;
use super::runc::{self, Runc, Streams};

const SOCKET: &str = "memory.sock";
const FROZEN: &[u8] = b"still\n";
/// This file appears beside the images when they are complete.
const DUMPED: &str = "dumped";
/// The files of a dump that are not images.
const NON_IMAGES: [&str; 5] = [DUMPED, "dump.log", "stats-dump", "restore.log", "stats-restore"];
/// The timeout for stopping and dumping all processes.
const DUMP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// CRIU's options. Connections are closed, because the restoring board has another address. Databases hold file locks
/// and deleted files. runc puts the restored processes into their new cgroup.
const SETTINGS: &str = "tcp-close\nskip-in-flight\nnetwork-lock skip\nfile-locks\nghost-limit 64M\nmanage-cgroups=ignore\n";

/// The content of [`saved::CONSISTENT`].
#[derive(Serialize, Deserialize)]
struct Consistent {
    /// The digest of the settings with which the containers ran.
    settings: Digest16,
    states: States,
}

/// The memory of the containers of one service.
pub(super) struct Memory {
    service: PathBuf,
    /// A tmpfs for the images in the format of CRIU.
    scratch: PathBuf,
    settings: Digest16,
}

impl Memory {
    pub(super) fn prepare(service: &Path, plan: &Plan) -> io::Result<Self> {
        let scratch = service.join(FOLDER).join("memory");
        fs::create_dir_all(&scratch)?;
        mount("hedgerow", &scratch, "tmpfs", MountFlags::NOSUID, c"mode=0700,size=75%")?;
        Ok(Self { service: service.to_owned(), scratch, settings: settings_of(plan) })
    }

    /// The states of the containers, if they can be restored from the memory in the state folder. This call invalidates
    /// the saved memory for later starts, because from now on the files change and the images do not.
    pub(super) fn take_saved(service: &Path, plan: &Plan) -> io::Result<Option<States>> {
        let text = saved::mark(service).unwrap_or_default();
        discard(service)?;
        let marker = serde_json::from_slice::<Consistent>(&text).ok();
        let Some(Consistent { mut states, .. }) =
            marker.filter(|it| it.settings == settings_of(plan))
        else {
            // Removes the unusable images, so that they are not replicated.
            let _ = saved::remove(service);
            return Ok(None);
        };
        // A container must pass its health check on this board, too.
        states.values_mut().filter(|state| state.runs()).for_each(|state| *state = State::Runs);
        Ok(Some(states))
    }

    /// Writes the settings of CRIU, and the script that holds the processes until the agent has read the files.
    pub(super) fn settings(&self, runc: &Runc) -> io::Result<PathBuf> {
        let script = runc.bundle.join("still.sh");
        let quoted = |path: PathBuf| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        // CRIU names its folder by an open file in /proc. So a script that outlives its CRIU cannot mark a later dump as complete.
        let text = format!(
            "#!/bin/sh\n[ \"$CRTOOLS_SCRIPT_ACTION\" = post-dump ] || exit 0\n: > \"${{CRTOOLS_IMAGE_DIR:?}}/{DUMPED}\"\n\
             while [ -e {} ]; do sleep 0.01; done\n",
            quoted(self.hold_file())
        );
        fs::write(&script, text)?;
        fs::set_permissions(&script, Permissions::from_mode(0o700))?;
        let settings = runc.bundle.join("criu.conf");
        fs::write(&settings, format!("{SETTINGS}action-script \"{}\"\n", script.display()))?;
        Ok(settings)
    }

    /// Restores the containers that ran when their memory was saved. Returns the first process of each container.
    pub(super) async fn restore(
        &self,
        group: &Group,
    ) -> Result<BTreeMap<String, Process>, InContainer<RuncError>> {
        let running = group.running(&group.states.borrow());
        let restore = async |runc: &Runc| {
            let restored = self.restore_one(runc, group.streams(runc)).await;
            let images = self.images(runc);
            let restored = restored.map_err(|why| explain(runc, &images.join("restore.log"), why));
            let _ = fs::remove_dir_all(images);
            Ok((runc.name.clone(), restored?))
        };
        join_all(running.iter().map(restore)).await.into_iter().collect()
    }

    async fn restore_one(&self, runc: &Runc, streams: Streams) -> Result<Process, RuncError> {
        let (packed, images) = self.folders(runc).map_err(RuncError::Images)?;
        let unpacked = off_thread(move || pages::unpack(&packed, &images)).await;
        unpacked.map_err(RuncError::Images)?;
        runc.start(Some(&self.images(runc)), streams).await
    }

    /// Makes a checkpoint for each agent that connects.
    pub(super) async fn serve(self, group: Arc<Group>) -> io::Result<()> {
        let listener = at_socket(&self.service, UnixListener::bind)?;
        loop {
            let (mut agent, _) = listener.accept().await?;
            let _no_starts = group.starts.write().await;
            let service = self.service.clone();
            let _no_exec =
                spawn_blocking(move || lock(&service, FlockOperation::LockExclusive)).await;
            group.is_dumping.send_replace(true);
            let states = group.states.borrow().clone();
            let mut dumps: Vec<_> =
                group.running(&states).into_iter().map(|it| (it, None)).collect();
            let written =
                self.stop_and_write(&mut dumps, states).await.map_err(|it| it.to_string());
            let answer = written.as_ref().map_or_else(String::as_bytes, |()| FROZEN);
            if agent.write_all(answer).await.is_ok() && written.is_ok() {
                // The agent disconnects when it has read the files, or when it dies.
                while timeout(POLL_INTERVAL, agent.read(&mut [0; 1])).await.is_err()
                    && are_all_paused(&mut dumps)
                {}
            }
            // The closed connection tells an agent that still reads that its capture is inconsistent.
            drop(agent);
            group.is_dumping.send_replace(false);
            self.resume(dumps).await;
        }
    }

    /// Stops the containers, all at once, and writes their memory into the state folder.
    async fn stop_and_write(&self, dumps: &mut [Dump], states: States) -> Result<(), DumpError> {
        if dumps.is_empty() {
            return Err(DumpError::NoContainer);
        }
        fs::write(self.hold_file(), "")?;
        let written = join_all(dumps.iter_mut().map(|dump| self.write_one(dump))).await;
        written.into_iter().collect::<Result<(), _>>()?;
        if !are_all_paused(dumps) {
            return Err(DumpError::Killed);
        }
        let marker = serde_json::json!(Consistent { settings: self.settings, states }).to_string();
        Ok(saved::set_mark(&self.service, &marker)?)
    }

    async fn write_one(&self, (runc, child): &mut Dump) -> Result<(), DumpError> {
        let (images, (packed, dump)) = (self.images(runc), self.folders(runc)?);
        let child = child.insert(runc.checkpoint(&images)?);
        let dumped = runc.wait_for(child, &images.join(DUMPED), DUMP_TIMEOUT).await;
        dumped.map_err(|why| explain(runc, &images.join("dump.log"), why))?;
        let packed = off_thread(move || pages::pack(&dump, &packed, &NON_IMAGES)).await;
        packed.map_err(|source| DumpError::Pack { name: runc.name.clone(), source })
    }

    /// Resumes the containers, also after a failure.
    async fn resume(&self, dumps: Vec<Dump>) {
        let _ = discard(&self.service);
        let _ = fs::remove_file(self.hold_file());
        for (runc, child) in dumps {
            if let Some(mut child) = child
                && !matches!(timeout(DUMP_TIMEOUT, child.wait()).await, Ok(Ok(it)) if it.success())
            {
                runc::kill(&mut child).await;
                runc.resume().await;
            }
            let _ = fs::remove_dir_all(self.images(&runc));
        }
    }

    /// The folders of a container's images: in the state, and in the format of CRIU.
    fn folders(&self, runc: &Runc) -> io::Result<(Folder, Folder)> {
        let images = Folder::open(&self.scratch)?.make_folders(&runc.name, 0o755)?;
        Ok((saved::images(&self.service, &runc.name)?, images))
    }

    fn images(&self, runc: &Runc) -> PathBuf {
        self.scratch.join(&runc.name)
    }

    /// The processes are paused as long as this file exists.
    fn hold_file(&self) -> PathBuf {
        self.scratch.join(".hold")
    }
}

/// Waits for the end of a running checkpoint. No new checkpoint begins until the result is dropped.
///
/// CRIU freezes only the processes that exist when the dump begins. A later process could change files that the agent
/// reads.
pub(super) fn between_checkpoints(service: &Path) -> io::Result<File> {
    lock(service, FlockOperation::LockShared)
}

fn lock(service: &Path, operation: FlockOperation) -> io::Result<File> {
    let folder = File::open(service.join(FOLDER))?;
    rustix::io::retry_on_intr(|| flock(&folder, operation))?;
    Ok(folder)
}

/// A container, and the runc process that keeps it frozen.
type Dump = (Runc, Option<Child>);

/// Whether all containers are still paused. The processes continue if their CRIU dies.
fn are_all_paused(dumps: &mut [Dump]) -> bool {
    let mut commands = dumps.iter_mut().filter_map(|(_, child)| child.as_mut());
    commands.all(|runc| matches!(runc.try_wait(), Ok(None)))
}

fn settings_of(plan: &Plan) -> Digest16 {
    let containers: Vec<_> = plan.containers.iter().map(|planned| &planned.container).collect();
    Digest16::of(serde_json::json!([containers, plan.files, plan.memory]).to_string().as_bytes())
}

/// Calls `open` with a path of the supervisor's socket that is short enough for a socket.
fn at_socket<T>(service: &Path, open: fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let folder = File::open(service.join(FOLDER))?;
    open(format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd()).into())
}

async fn off_thread(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    spawn_blocking(work).await.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// The log of CRIU says more about a failure than runc does.
fn explain(runc: &Runc, log: &Path, why: RuncError) -> InContainer<RuncError> {
    InContainer { name: runc.name.clone(), source: first_error(log).map_or(why, RuncError::Criu) }
}

/// The first error in a log of CRIU. Later errors are consequences of the first.
fn first_error(log: &Path) -> Option<String> {
    let text = fs::read_to_string(log).ok()?;
    let errors = text.lines().filter_map(|line| line.split_once("Error (")?.1.split_once("): "));
    // CRIU tries features of the kernel first, and continues without those that fail.
    let mut errors = errors.filter(|(location, message)| {
        !location.contains("kerndat") && !message.starts_with("rlimit")
    });
    errors.next().map(|(_, message)| message.to_owned())
}

// Old name, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::freeze as still;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_once_and_only_with_its_own_settings() {
        let scratch = hedgerow_testkit::temp_dir();
        let service = scratch.path().join("service");
        let first = Plan { memory: true, ..Plan::default() };
        let files = BTreeMap::from([("config/a".to_owned(), "changed".to_owned())]);
        let other = Plan { memory: true, files, ..Plan::default() };
        let states = |web| States::from([("web".into(), web), ("setup".into(), State::Ended(0))]);
        let save = || {
            let marker =
                Consistent { settings: settings_of(&first), states: states(State::Healthy) };
            fs::create_dir_all(service.join("volumes").join(saved::MEMORY)).unwrap();
            saved::set_mark(&service, &serde_json::json!(marker).to_string()).unwrap();
        };
        let take = |plan| Memory::take_saved(&service, plan).unwrap();

        save();
        assert_eq!(take(&first), Some(states(State::Runs)));
        assert_eq!(take(&first), None, "the files have changed since");
        save();
        assert_eq!(take(&other), None);
        assert_eq!(take(&first), None, "the files have changed since");
    }
}
