//! Faults of this board's disk and clock that last until somebody repairs them.
//!
//! `status`, `ps`, `why` and `doctor` show the same sentences. Nothing here writes or takes long.

use std::io::{self, ErrorKind};
use std::path::Path;

use hedgerow_core::trust::effective_time::BUILD_UNIX;
use hedgerow_core::words::plain::date;
use hedgerow_sys::clock::unix_now;
use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::facts::outlives_power_cut;

/// With less free space, a copy of a small state may not fit.
const FREE_MIN: u64 = 100 << 20;

/// Something that is wrong with this board.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// Whether Hedgerow cannot work with it.
    pub is_fatal: bool,
    /// A sentence for people, without a full stop.
    pub text: String,
    /// The command that repairs the fault or shows its cause, if there is one.
    pub fix: Option<String>,
}

impl Fault {
    /// The sentence, and the command after it.
    pub(crate) fn with_fix(self) -> String {
        match self.fix {
            Some(fix) => format!("{}: `{fix}`", self.text),
            None => self.text,
        }
    }
}

/// All persistent faults of the board with this data folder, one sentence each, with the command to run.
pub fn lasting(home: &Path) -> Vec<String> {
    let faults = [clock(unix_now()), volatile(home), disk_space(home)];
    faults.into_iter().flatten().map(|it| format!("on this board, {}", it.with_fix())).collect()
}

/// Whether the clock is wrong if it shows `now`, unix seconds. Tickets and orders have a date, and a board without a
/// clock chip begins in 1970 or with an old date.
pub fn clock(now: u64) -> Option<Fault> {
    (now < BUILD_UNIX).then(|| Fault {
        is_fatal: true,
        text: format!(
            "the clock shows {} UTC, which is in the past. The board can take part, but the tickets and orders that it \
             makes are refused as expired",
            date(now)
        ),
        fix: Some(as_root("timedatectl set-ntp true")),
    })
}

/// Whether a reboot deletes the data folder.
pub fn volatile(home: &Path) -> Option<Fault> {
    (!outlives_power_cut(home)).then(|| Fault {
        is_fatal: false,
        text: format!(
            "a reboot deletes {} (tmpfs), so this board decides nothing and runs no service with data: choose a \
             folder on a disk",
            home.display()
        ),
        fix: None,
    })
}

/// Whether the disk with this folder is full, or takes no writes.
pub fn disk_space(folder: &Path) -> Option<Fault> {
    let disk = statvfs(folder).ok()?;
    if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Some(unwritable(folder, &Errno::ROFS.into()));
    }
    let free = free(folder)?;
    (free < FREE_MIN).then(|| Fault {
        is_fatal: false,
        text: format!(
            "only {} MiB are free in {}. On a full disk, services cannot write, and snapshots cannot be copied",
            free >> 20,
            folder.display()
        ),
        fix: Some(free_space_command()),
    })
}

#[doc(hidden)]
pub fn room(folder: &Path) -> Option<Fault> {
    disk_space(folder)
}

/// The free space that this user may use, bytes.
pub fn free(folder: &Path) -> Option<u64> {
    let disk = statvfs(folder).ok()?;
    // A part is reserved for root.
    let free = if geteuid().is_root() { disk.f_bfree } else { disk.f_bavail };
    Some(free * disk.f_frsize)
}

/// The fault that a write to this folder failed with.
pub fn unwritable(folder: &Path, error: &io::Error) -> Fault {
    let text = format!("{} cannot be written: {error}", folder.display());
    let (text, fix) = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => (text, Some(free_space_command())),
        ErrorKind::ReadOnlyFilesystem => (
            text + ". After an error of the disk, the system makes it read-only",
            Some(as_root("dmesg --level err,warn")),
        ),
        _ => (text + "; choose another folder", None),
    };
    Fault { is_fatal: true, text, fix }
}

/// System logs are the usual reason for a full SD card.
fn free_space_command() -> String {
    as_root("journalctl --vacuum-size=50M")
}

/// The command with the rights of root.
pub fn as_root(command: &str) -> String {
    if geteuid().is_root() { command.to_owned() } else { format!("sudo {command}") }
}
