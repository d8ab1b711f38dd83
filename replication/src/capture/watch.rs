//! Changes in a folder, as the kernel reports them (inotify).
//!
//! With inotify, unchanged files cost nothing. The kernel does not report writes through a memory mapping. It reports a
//! change of a file with hard links under one name only.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;

use hedgerow_sys::beneath::Folder;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::{Errno, ioctl_fionread};

use crate::path::RelPath;

/// The size of the buffer for events, in bytes.
const BUFFER_BYTES: usize = 32 << 10;

/// The folders that the kernel watches for us.
#[derive(Debug)]
pub(super) struct Watch {
    queue: OwnedFd,
    /// The folders by watch descriptor. `None` is the root.
    folders: BTreeMap<i32, Option<RelPath>>,
}

/// What has changed since the last poll.
pub(super) enum Changes {
    /// Anything may have changed.
    Unknown,
    /// These entries may have changed.
    Known {
        /// Folders that are new under their names: everything in them may have changed.
        folders: BTreeSet<RelPath>,
        /// Single entries.
        paths: BTreeSet<RelPath>,
        /// The entries that were written to.
        written: BTreeSet<RelPath>,
    },
}

impl Watch {
    /// `None` if the limit of inotify instances is reached.
    pub(super) fn new() -> Option<Self> {
        let queue = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok()?;
        Some(Self { queue, folders: BTreeMap::new() })
    }

    /// Watches a folder, but not the folders in it. False if the limit of watches is reached.
    pub(super) fn add(&mut self, dir: &Folder, folder: Option<RelPath>) -> bool {
        let flags = WatchFlags::MODIFY
            | WatchFlags::ATTRIB
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONLYDIR;
        let added = inotify::add_watch(&self.queue, dir.proc_path(), flags);
        added.map(|wd| self.folders.insert(wd, folder)).is_ok()
    }

    /// Whether nothing was reported since the last [`Watch::take`].
    pub(super) fn has_no_events(&self) -> bool {
        ioctl_fionread(&self.queue) == Ok(0)
    }

    /// Everything that was reported since the last call.
    pub(super) fn take(&mut self) -> Changes {
        let (mut folders, mut paths) = (BTreeSet::new(), BTreeSet::new());
        let mut written = BTreeSet::new();
        let mut buffer = [const { MaybeUninit::uninit() }; BUFFER_BYTES];
        let mut removed = Vec::new();
        let mut reader = inotify::Reader::new(&self.queue, &mut buffer);
        loop {
            let event = match reader.next() {
                Ok(event) => event,
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => continue,
                Err(_) => return Changes::Unknown,
            };
            let mask = event.events();
            if mask.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::UNMOUNT) {
                return Changes::Unknown;
            }
            let Some(folder) = self.folders.get(&event.wd()) else { continue };
            if mask.contains(ReadFlags::IGNORED) {
                removed.push(event.wd());
                continue;
            }
            let Some(name) = event.file_name() else {
                match folder {
                    Some(folder) => drop(paths.insert(folder.clone())),
                    None if mask.intersects(ReadFlags::DELETE_SELF | ReadFlags::MOVE_SELF) => {
                        return Changes::Unknown;
                    }
                    None => {}
                }
                continue;
            };
            let path = match folder {
                Some(folder) => folder.join(name.to_bytes()),
                None => RelPath::new(name.to_bytes()),
            };
            let Ok(path) = path else { return Changes::Unknown };
            let entries =
                ReadFlags::CREATE | ReadFlags::DELETE | ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO;
            if mask.intersects(entries) {
                // The time of the folder has changed, too.
                paths.extend(folder.clone());
                if mask.contains(ReadFlags::ISDIR) {
                    folders.insert(path.clone());
                }
            }
            if mask.contains(ReadFlags::MOVED_FROM) && mask.contains(ReadFlags::ISDIR) {
                // Remove the watches of a moved folder. They would report the former paths.
                let inside = path.inside();
                let moved = |(wd, folder): (&i32, &Option<RelPath>)| {
                    let folder = folder.as_ref()?;
                    (*folder == path || inside.contains(folder)).then_some(*wd)
                };
                for wd in self.folders.iter().filter_map(moved).collect::<Vec<_>>() {
                    // The folder may have been deleted since.
                    let _ = inotify::remove_watch(&self.queue, wd);
                    self.folders.remove(&wd);
                }
            }
            if mask.intersects(ReadFlags::MODIFY | ReadFlags::CLOSE_WRITE) {
                written.insert(path.clone());
            }
            paths.insert(path);
        }
        for wd in removed {
            self.folders.remove(&wd);
        }
        Changes::Known { folders, paths, written }
    }
}
