//! Freezes a run for a pause, and finds out whether it may stay frozen.
//!
//! Only the freezer of cgroup v2 is sound. That of v1 delays `SIGKILL`, and any `SIGCONT` undoes a `SIGSTOP`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};

use hedgerow_sys::mounts::Mount;

use super::Run;
use crate::instance::{Extras, Files, Instance};
use crate::tree::{self, Process};
use crate::wire::Containment;

/// The result of a freeze.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stillness {
    /// No thread executes another instruction of the service.
    Still,
    /// A thread may still run.
    NotYet,
    /// The service must be killed, for this reason.
    Never(&'static str),
}

impl Containment {
    /// Without a PID namespace, frozen processes would outlive a killed shim.
    fn can_freeze(&self) -> bool {
        self.cgroup && self.pid_namespace
    }
}

impl Files {
    /// The kill bound of the shim in this folder, if the end of the lease pauses its service.
    #[doc(hidden)]
    pub fn pause_bound_ms(&self, containment: &Containment) -> Option<u32> {
        let can_pause = containment.can_freeze() && Extras::load(self).ok()?.pauses;
        Some(Instance::load(self).ok().filter(|_| can_pause)?.kill_bound_ms)
    }
}

impl Run {
    /// Whether the end of the lease pauses this run.
    pub(crate) fn can_pause(&self) -> bool {
        self.pauses && self.containment.can_freeze()
    }

    /// Begins to freeze. That waits for a lock that the whole board shares. So the init ends the service at `limit` if
    /// this call has not returned by then.
    pub(crate) fn begin_pause(&mut self, limit: u64) -> io::Result<()> {
        if !self.can_pause() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.gate.write_all(&limit.to_le_bytes())?;
        self.freeze(true)?;
        self.gate.write_all(&0_u64.to_le_bytes())
    }

    /// Checks the freeze that [`Run::begin_pause`] has begun.
    pub(crate) fn stillness(&self) -> Stillness {
        let (Some(cgroup), Ok(mut all)) = (&self.cgroup, tree::below(self.init)) else {
            return Stillness::NotYet;
        };
        all.retain(|it| !it.is_dead());
        let threads = cgroup.threads();
        // The kernel does not call a thread frozen that waits in a system call, such as an fsync that needs the standby.
        // But that thread freezes before it returns from the call.
        let have_stopped = cgroup.is_frozen() || !threads.iter().any(|it| tree::is_runnable(*it));
        // A process of root may have left the cgroup.
        if !have_stopped || all.iter().any(|it| !threads.contains(&it.pid.as_raw_nonzero().get())) {
            return Stillness::NotYet;
        }
        match uses_share(&all) {
            Ok(false) => Stillness::Still,
            Ok(true) => Stillness::Never("its open files on a share could block another board"),
            // A process may have ended meanwhile.
            Err(_) => Stillness::NotYet,
        }
    }
}

/// Whether one of the processes has a file open that other boards may use too. Asks no file system: its server may be away.
fn uses_share(all: &[Process]) -> io::Result<bool> {
    let mut namespaces = BTreeMap::new();
    for Process { pid, .. } in all {
        namespaces.entry(fs::read_link(format!("/proc/{pid}/ns/mnt"))?).or_insert(pid);
    }
    let mut shares = BTreeSet::new();
    for pid in namespaces.values() {
        let mounts = fs::read(format!("/proc/{pid}/mountinfo"))?;
        shares.extend(
            Mount::parse_all(mounts).iter().filter(|it| is_share(&it.kind)).map(|it| it.id),
        );
    }
    for Process { pid, .. } in all.iter().filter(|_| !shares.is_empty()) {
        for file in fs::read_dir(format!("/proc/{pid}/fdinfo"))? {
            let info = fs::read_to_string(file?.path())?;
            let id =
                info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
            if id.is_some_and(|id| shares.contains(&id)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn is_share(kind: &str) -> bool {
    SHARES.contains(&kind.split('.').next().unwrap_or_default()) && kind != "fuse.hedgerow"
}

/// The file systems that several computers can mount at once.
const SHARES: [&str; 13] = [
    "9p", "afs", "ceph", "cifs", "fuse", "gfs2", "lustre", "nfs", "nfs4", "ocfs2", "smb3",
    "vboxsf", "virtiofs",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_disk_nor_the_write_log_is_a_share() {
        assert_eq!(["nfs4", "cifs", "fuse.sshfs"].map(is_share), [true; 3]);
        assert_eq!(["ext4", "fuseblk", "fuse.hedgerow"].map(is_share), [false; 3]);
    }
}
