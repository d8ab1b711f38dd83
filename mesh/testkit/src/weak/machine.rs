//! What a simulated board has from a boot until the next power cut: a control group, mounts, and an uptime.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use rustix::time::{ClockId, clock_gettime};

use super::cgroup::Cgroup;
use super::{Card, Hardware};
use crate::{Guard, Namespace};

/// Dropping this value waits until all processes have ended, so the card must not be stalled then.
pub(super) struct Machine {
    cgroup: Cgroup,
    guard: Guard,
}

impl Machine {
    pub(super) fn boot(folder: &Path, card: &mut Card, hardware: Hardware) -> Self {
        // Agents remove empty groups whose names begin with `hedgerow-`.
        let cgroup =
            Cgroup::locate(&format!("weak-{}", folder.file_name().unwrap().display())).unwrap();
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--time"]);
        for (name, clock) in [("monotonic", ClockId::Monotonic), ("boottime", ClockId::Boottime)] {
            unshare.arg(format!("--{name}={}", FIRST_UPTIME_SECONDS - clock_gettime(clock).tv_sec));
        }
        unshare.args(["sh", "-c", include_str!("machine.sh"), "sh"]).arg(&cgroup.unified);
        let guard = Guard::spawn(&mut unshare).unwrap();
        cgroup.create(hardware.memory_bytes);
        card.mount(&guard, &[]);
        card.limit_dirty_pages(&guard);
        card.set_speed(hardware.card_speed);
        Self { cgroup, guard }
    }

    /// A command line that runs its further arguments on this machine.
    pub(super) fn wrapper(&self, network: &Namespace) -> Vec<String> {
        let [unified, memory] = self.cgroup.leaves().map(|it| it.display().to_string());
        let (guard, network) = (self.guard.id(), network.id());
        // Entering a mount namespace resets the working directory.
        let script = format!(
            r#"echo $$ >{unified}/cgroup.procs; echo $$ >{memory}/cgroup.procs
            exec nsenter --net=/proc/{network}/ns/net --mount=/proc/{guard}/ns/mnt \
                --time=/proc/{guard}/ns/time_for_children env -C "$PWD" "$@""#
        );
        ["sh", "-ec", &script, "sh"].map(str::to_owned).into()
    }

    /// Sends SIGKILL to all processes at once.
    pub(super) fn kill(&self) {
        self.cgroup.kill();
    }
}

/// Fails if the kernel lacks a feature that weak boards need.
pub(super) fn check_kernel() -> Result<()> {
    for path in ["/dev/fuse", "/dev/loop-control", "/proc/self/ns/time"] {
        File::open(path).with_context(|| format!("cannot open {path}"))?;
    }
    Cgroup::locate("weak").map(drop)
}

/// About the time that a real board needs to boot.
const FIRST_UPTIME_SECONDS: i64 = 10;
