//! A cgroup (version 2) for one instance, where one is writable.
//!
//! The cgroup freezes and kills all processes at once, and enforces limits if its controllers are delegated. Only runc
//! and CRIU use cgroup v1. The v1 freezer delays `SIGKILL`, so whoever kills a service must
//! [thaw](Cgroup::thaw_containers) its containers.
//!
//! The kernel enforces limits only below a group that contains no process itself, or below the root group. The agent's
//! own group contains the agent. So under systemd, each shim runs in a [scope](super::scope) of its own. There, the
//! shim first moves all processes into one group, and then makes another group for the service. Systemd removes all
//! groups of a scope when the last process has ended. Without a scope, the service's group is below the agent's group.

mod memory;
mod usage;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow_sys::clock;
use hedgerow_sys::mounts::Mount;
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::client::{after, ready_before};
use super::instance::{Files, Limits};
use super::scope::is_scope;

/// The cgroup of one instance; removed by [`Cgroup::remove`], not by dropping.
#[derive(Debug)]
pub struct Cgroup {
    path: PathBuf,
    pub(crate) memory_limited: bool,
    pub(crate) pids_limited: bool,
}

impl Cgroup {
    /// Makes a cgroup below the one this process is in.
    pub(crate) fn create(name: &str, limits: Limits) -> io::Result<Self> {
        let parent = own().ok_or(io::ErrorKind::NotFound)?;
        if is_scope(&parent) {
            move_processes_to_leaf(&parent)?;
        }
        let path = parent.join(format!("{PREFIX}{name}"));
        fs::create_dir(&path)?;
        let mut cgroup = Self { path, memory_limited: false, pids_limited: false };
        if !cgroup.path.join("cgroup.freeze").exists() {
            cgroup.remove();
            return Err(io::ErrorKind::Unsupported.into());
        }
        // This fails if the parent holds processes, or if a controller is not delegated. Then there is no
        // limit.
        for controller in ["+memory", "+pids"] {
            let _ = fs::write(parent.join("cgroup.subtree_control"), controller);
        }
        if let Some(bytes) = limits.memory_bytes {
            cgroup.memory_limited = cgroup.write("memory.max", &bytes.to_string()).is_ok();
            // If one process runs out of memory, the whole service is killed.
            let _ = cgroup.write("memory.oom.group", "1");
        }
        if let Some(pids) = limits.pids {
            // The init does not count as a process of the service.
            let limit = u64::from(pids) + 1;
            cgroup.pids_limited = cgroup.write("pids.max", &limit.to_string()).is_ok();
        }
        Ok(cgroup)
    }

    /// Moves a process into a new group of the cgroup v1 freezer, for a board without version 2. The group is never
    /// frozen. It only serves to find the groups of the containers.
    pub(crate) fn in_freezer(name: &str, pid: Pid) -> io::Result<Self> {
        let group = Self::left_at(Path::new(FREEZER).join(format!("{PREFIX}{name}")));
        fs::create_dir(&group.path)?;
        group.add(pid).inspect_err(|_| group.remove()).map(|()| group)
    }

    /// Refers to an existing cgroup, such as one that an earlier shim has created.
    pub fn left_at(path: PathBuf) -> Self {
        Self { path, memory_limited: false, pids_limited: false }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn add(&self, pid: Pid) -> io::Result<()> {
        self.write("cgroup.procs", &pid.as_raw_nonzero().to_string())
    }

    pub(crate) fn freeze(&self, frozen: bool) -> io::Result<()> {
        self.write("cgroup.freeze", if frozen { "1" } else { "0" })
    }

    /// Whether all its processes are frozen.
    pub(crate) fn is_frozen(&self) -> bool {
        self.event("frozen") == Some(true)
    }

    /// The threads in this group and in the groups below it.
    pub(crate) fn threads(&self) -> BTreeSet<i32> {
        let own = fs::read_to_string(self.path.join("cgroup.threads")).unwrap_or_default();
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let groups = entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir()));
        let below = groups.flat_map(|it| Self::left_at(it.path()).threads());
        own.lines().filter_map(|line| line.parse().ok()).chain(below).collect()
    }

    /// Whether any process is left in it, apart from zombies.
    pub(crate) fn is_populated(&self) -> bool {
        self.event("populated") == Some(true)
    }

    /// Kills all its processes: at once on Linux ≥ 5.14, else one by one.
    pub(crate) fn kill(&self) {
        self.signal_all();
        self.thaw_containers();
    }

    /// Thaws killed containers, so that they can exit. CRIU freezes them with cgroup v1 if the board has it, and that
    /// freezer delays `SIGKILL`.
    pub(crate) fn thaw_containers(&self) {
        let Some(groups) = self.in_version_1(FREEZER).map(fs::read_dir) else { return };
        for group in groups.into_iter().flatten().flatten() {
            // The entry may be a file, or the group may be gone.
            let _ = fs::write(group.path().join("freezer.state"), "THAWED");
        }
    }

    /// The group with the same name in a controller of version 1, if the board has that controller. runc makes it.
    fn in_version_1(&self, controller: &str) -> Option<PathBuf> {
        let controller = Some(Path::new(controller)).filter(|it| it.exists())?;
        let top = if self.path.starts_with(FREEZER) { FREEZER.into() } else { mount()? };
        Some(controller.join(self.path.strip_prefix(top).ok()?))
    }

    fn signal_all(&self) {
        if self.write("cgroup.kill", "1").is_ok() {
            return;
        }
        let Ok(procs) = fs::read_to_string(self.path.join("cgroup.procs")) else { return };
        for pid in procs.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }

    /// Removes the group, and the groups of containers below it. The kernel refuses that for a group with processes.
    pub fn remove(&self) {
        remove_groups(&self.path);
        if let Ok(name) = self.path.strip_prefix(FREEZER) {
            // With version 1, runc makes a group of this name for every controller.
            let all = fs::read_dir(Path::new(FREEZER).join("..")).into_iter().flatten().flatten();
            all.for_each(|controller| remove_groups(&controller.path().join(name)));
        }
    }

    /// Kills the remaining processes and waits until they are dead. False if that took too long.
    pub(crate) fn kill_and_remove(&self, wait: Duration) -> bool {
        self.kill();
        let empty = self.is_empty_before(after(wait)).unwrap_or(!self.is_populated());
        if empty {
            self.remove();
        }
        empty
    }

    /// Waits until the group has no process. False on timeout.
    fn is_empty_before(&self, deadline: u64) -> io::Result<bool> {
        let mut file = File::open(self.path.join("cgroup.events"))?;
        loop {
            // A poll reports what has changed since this file was last read.
            let mut events = String::new();
            file.rewind()?;
            file.read_to_string(&mut events)?;
            if event(&events, "populated") != Some(true) {
                return Ok(true);
            }
            if !ready_before(&file, PollFlags::PRI, deadline)? {
                return Ok(false);
            }
        }
    }

    fn event(&self, key: &str) -> Option<bool> {
        event(&fs::read_to_string(self.path.join("cgroup.events")).ok()?, key)
    }

    fn write(&self, file: &str, text: &str) -> io::Result<()> {
        fs::write(self.path.join(file), text)
    }
}

/// A name for a group of this process. It ends with the process id, which [`sweep`] reads.
///
/// The id alone repeats after a reboot, and in each PID namespace. An agent that cleans up after a killed shim would then
/// kill the service of another agent.
pub(crate) fn unique_name(label: &str) -> String {
    format!("{label}-{:x}-{}", clock::now_ns(), std::process::id())
}

fn remove_groups(top: &Path) {
    for entry in fs::read_dir(top).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_groups(&entry.path());
        }
    }
    let _ = fs::remove_dir(top);
}

/// Removes the groups of shims that were killed, if they are empty.
pub(crate) fn sweep() {
    let parent = own().unwrap_or_else(|| FREEZER.into());
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let shim = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.rsplit('-').next());
        let is_orphaned = shim
            .and_then(|pid| Pid::from_raw(pid.parse().ok()?))
            .is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH));
        if is_orphaned {
            let orphan = Cgroup::left_at(entry.path());
            orphan.thaw_containers();
            orphan.remove();
        }
    }
}

/// Thaws the containers that a killed shim has left behind, so that they can exit.
pub fn thaw_left(files: &Files) {
    if let Ok(path) = fs::read_to_string(files.cgroup()) {
        Cgroup::left_at(path.into()).thaw_containers();
    }
}

/// Moves all processes of a group into one below it.
pub fn move_processes_to_leaf(group: &Path) -> io::Result<()> {
    let below = group.join(LEAF);
    fs::create_dir(&below)?;
    for _ in 0..MOVES_MAX {
        let all = fs::read_to_string(group.join("cgroup.procs"))?;
        if all.is_empty() {
            return Ok(());
        }
        for process in all.lines() {
            // The process may have ended.
            let _ = fs::write(below.join("cgroup.procs"), process);
        }
    }
    Err(io::ErrorKind::ResourceBusy.into())
}

/// The group that contains the processes of `group`. After [`move_processes_to_leaf`], that is the leaf group.
pub(crate) fn with_processes(group: PathBuf) -> PathBuf {
    Some(group.join(LEAF)).filter(|it| it.exists()).unwrap_or(group)
}

/// The value of a line of `cgroup.events`.
fn event(events: &str, key: &str) -> Option<bool> {
    let value = events.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?;
    Some(value == "1")
}

/// The version-2 cgroup this process is in.
pub fn own() -> Option<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(mount()?.join(group.trim_start_matches('/')))
}

/// Where version 2 is mounted.
fn mount() -> Option<PathBuf> {
    Mount::all().ok()?.into_iter().find(|it| it.kind == "cgroup2").map(|it| it.point)
}

/// The freezer of cgroup v1.
const FREEZER: &str = "/sys/fs/cgroup/freezer";
/// The name prefix of all groups of this program.
pub const PREFIX: &str = "hedgerow-";
/// The group into which [`move_processes_to_leaf`] moves processes.
const LEAF: &str = "shim";
/// The maximum number of passes in which processes are moved. The few processes of a shim never need that many.
const MOVES_MAX: usize = 16;

// An alias for compatibility with earlier releases.
#[doc(hidden)]
pub use self::move_processes_to_leaf as make_room;

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Instant;

    use super::*;

    fn group(name: &str) -> Option<Cgroup> {
        let group = Cgroup::create(&unique_name(name), Limits::default());
        group.inspect_err(|error| hedgerow_testkit::skip(&format!("no cgroup here: {error}"))).ok()
    }

    #[test]
    fn a_process_that_does_not_die_is_waited_for_no_longer_than_allowed() {
        let Some(group) = group("stuck") else { return };
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        group.add(Pid::from_child(&child)).unwrap();
        let (began, wait) = (Instant::now(), Duration::from_millis(50));
        assert!(!group.is_empty_before(after(wait)).unwrap());
        assert!(began.elapsed() >= wait);
        assert!(group.kill_and_remove(Duration::from_secs(20)));
        assert!(!group.path().exists());
        child.wait().unwrap();
    }

    #[test]
    fn the_group_of_a_dead_shim_is_removed_and_no_other() {
        let Some(living) = group("living") else { return };
        let mut dead = Command::new("true").spawn().unwrap();
        dead.wait().unwrap();
        let orphan = own().unwrap().join(format!("{PREFIX}svc-0-{}", dead.id()));
        fs::create_dir(&orphan).unwrap();
        sweep();
        assert!(!orphan.exists() && living.path().exists());
        living.remove();
    }

    #[test]
    fn the_cleanup_of_an_earlier_group_spares_a_later_one_of_the_same_service_and_process_id() {
        let Some(earlier) = group("twin") else { return };
        earlier.remove();
        let later = group("twin").unwrap();
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        later.add(Pid::from_child(&child)).unwrap();

        earlier.kill_and_remove(Duration::from_secs(20));
        assert!(later.is_populated());
        assert!(later.kill_and_remove(Duration::from_secs(20)));
        child.wait().unwrap();
    }

    #[test]
    fn in_a_scope_the_processes_move_to_a_leaf_group() {
        let Some(scope) = group("room") else { return };
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        scope.add(Pid::from_child(&child)).unwrap();
        move_processes_to_leaf(scope.path()).unwrap();
        assert_eq!(fs::read_to_string(scope.path().join("cgroup.procs")).unwrap(), "");
        let below = Cgroup::left_at(scope.path().join("shim"));
        assert!(below.is_populated());
        assert!(below.kill_and_remove(Duration::from_secs(20)));
        scope.remove();
        child.wait().unwrap();
    }
}
