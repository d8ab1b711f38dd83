//! Finds in `/proc` the files that processes have open for writing or mapped. Such files can change without a
//! notification.

#![allow(clippy::disallowed_methods, reason = "the kernel makes these paths")]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;

/// The files to which the processes of a service can write at this moment, by inode number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum OpenFiles {
    /// Any file may be open or mapped.
    #[default]
    Unknown,
    /// The complete lists.
    Known {
        /// Files that are open for writing.
        open: BTreeSet<u64>,
        /// Files that are mapped, so that a process can write to them as to memory.
        mapped: BTreeSet<u64>,
    },
}

impl OpenFiles {
    /// Nothing is open for writing: no process of the service runs.
    pub fn none() -> Self {
        Self::Known { open: BTreeSet::new(), mapped: BTreeSet::new() }
    }

    /// The files of these processes. [`OpenFiles::Unknown`] if this process may not inspect one of them.
    pub fn of(processes: impl IntoIterator<Item = i32>) -> Self {
        let (mut open, mut mapped) = (BTreeSet::new(), BTreeSet::new());
        for process in processes {
            let is_writable = |mode: &[u8]| mode.get(1) == Some(&b'w');
            let read = read_maps(process, is_writable, &mut mapped)
                .and_then(|()| read_open(process, &mut open));
            match read {
                // The process has exited.
                Err(error) if is_gone(&error) => {}
                Err(_) => return Self::Unknown,
                Ok(()) => {}
            }
        }
        Self::Known { open, mapped }
    }

    pub(super) fn are_mapped(&self, inode: u64) -> bool {
        match self {
            Self::Unknown => true,
            Self::Known { mapped, .. } => mapped.contains(&inode),
        }
    }

    pub(super) fn may_change(&self, inode: u64) -> bool {
        match self {
            Self::Unknown => true,
            Self::Known { open, mapped } => open.contains(&inode) || mapped.contains(&inode),
        }
    }
}

/// The files of which these processes have a shared mapping, by inode number. A read-only mapping counts too, because
/// `mprotect` can make it writable unnoticed. `None` if one of the processes cannot be inspected.
pub fn shared_mappings(processes: impl IntoIterator<Item = i32>) -> Option<BTreeSet<u64>> {
    let mut mapped = BTreeSet::new();
    let read = |process| read_maps(process, |_| true, &mut mapped);
    let is_complete =
        processes.into_iter().map(read).filter_map(Result::err).all(|it| is_gone(&it));
    is_complete.then_some(mapped)
}

/// Adds the shared mappings whose mode passes `filter`. An example line:
/// `7f00-7f10 rw-s 00000000 08:01 1234  /data/file`.
fn read_maps(
    process: i32,
    filter: fn(&[u8]) -> bool,
    mapped: &mut BTreeSet<u64>,
) -> io::Result<()> {
    let maps = fs::read(format!("/proc/{process}/maps"))?;
    for line in maps.split(|&byte| byte == b'\n') {
        let mut fields = line.split(|&byte| byte == b' ');
        let is_shared = fields.nth(1).is_some_and(|mode| filter(mode) && mode.ends_with(b"s"));
        let inode =
            fields.nth(2).and_then(|inode| std::str::from_utf8(inode).ok()?.parse::<u64>().ok());
        mapped.extend(inode.filter(|inode| is_shared && *inode != 0));
    }
    Ok(())
}

fn read_open(process: i32, open: &mut BTreeSet<u64>) -> io::Result<()> {
    for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
        let path = entry?.path();
        // The mode of the link says how the file was opened.
        let file = match fs::symlink_metadata(&path) {
            Ok(link) if link.mode() & 0o200 != 0 => fs::metadata(&path),
            Ok(_) => continue,
            Err(error) => Err(error),
        };
        match file {
            Ok(file) if file.is_file() => drop(open.insert(file.ino())),
            Ok(_) => {}
            // The file was closed meanwhile.
            Err(error) if is_gone(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound
        || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}
