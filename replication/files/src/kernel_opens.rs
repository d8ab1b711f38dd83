//! Lets the kernel open and close files alone, for a service that opens its files again and again to read them.
//!
//! A cached file then costs no request. But the server no longer knows which files are open, and the kernel has no way
//! back. So one scan of all files, as in a backup or the recovery of a database, does not end the requests.
//!
//! | what the requests tell | what replaces it |
//! |---|---|
//! | when a descriptor is needed | each request opens its file on demand, and [`Opened`](crate::opened::Opened) caches it |
//! | the last close, which starts the [writeback](crate::writeback) | fanotify reports each close by a writer to this thread |
//! | which files may have a writable mapping | all may, so the timer of the [pages](crate::pages) never stops |

use std::collections::HashSet;
use std::path::Path;
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use rustix::fs::{AtFlags, CWD, StatxFlags};

use crate::lock;
use crate::mount::linux_version;
use crate::server::Server;

/// Counts the repeated opens for reading.
#[derive(Default)]
pub(crate) struct OpenRate {
    window: Mutex<Window>,
    became_high: Condvar,
}

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    /// The first files that were opened in it.
    files: HashSet<u64>,
    repeats: u32,
}

impl OpenRate {
    pub(crate) fn count_open(&self, id: u64) {
        let mut window = lock(&self.window);
        if window.repeats == REPEATS_MIN {
            return;
        }
        if window.began.is_none_or(|began| began.elapsed() > WINDOW) {
            *window = Window { began: Some(Instant::now()), ..Window::default() };
        }

        if window.files.contains(&id) {
            window.repeats += 1;
        } else if window.files.len() < FILES_MAX {
            window.files.insert(id);
        }
        if window.repeats == REPEATS_MIN {
            window.files = HashSet::new();
            self.became_high.notify_one();
        }
    }

    fn wait_until_high(&self) {
        let is_low = |window: &mut Window| window.repeats < REPEATS_MIN;
        drop(self.became_high.wait_while(lock(&self.window), is_low));
    }
}

/// The job of a [detached](crate::detached) thread. `root` leads to the mount. It returns if the kernel lacks a feature.
pub(crate) fn run(server: &Server, root: &Path) {
    if linux_version() < LINUX_MIN {
        return;
    }

    server.open_rate.wait_until_high();
    let Ok(closes) = watch_closes(root) else { return };
    server.opened.leave_opens_to_kernel();
    server.pages.arm();
    // A file that was closed just now may get neither a request nor an event.
    close_all(server);

    loop {
        let events = closes.read_events().unwrap_or_default();
        let ids: Option<Vec<u64>> = events.iter().map(closed_node).collect();
        match ids.filter(|ids| !ids.is_empty()) {
            Some(ids) => ids.into_iter().for_each(|id| close(server, id)),
            // Events were lost. An early sync of a file that is still open does no harm.
            None => close_all(server),
        }

        let has_caught_up = events.len() < FULL_BATCH_MIN;
        // An event keeps its file, also a removed one.
        drop(events);
        if has_caught_up {
            thread::sleep(BATCH_PAUSE);
        }
    }
}

/// Subscribes to the closes of files that were open for writing. That covers bind mounts, and the end of mappings.
fn watch_closes(root: &Path) -> nix::Result<Fanotify> {
    // Each event opens its file. That must not wait for a process that holds a lease on it.
    let event_flags = EventFFlags::O_RDONLY
        | EventFFlags::O_NONBLOCK
        | EventFFlags::O_LARGEFILE
        | EventFFlags::O_CLOEXEC;
    let closes = Fanotify::init(InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_CLOEXEC, event_flags)?;

    let whole_mount = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
    closes.mark(whole_mount, MaskFlags::FAN_CLOSE_WRITE, CWD, Some(root))?;
    Ok(closes)
}

/// None: the queue has overflowed.
fn closed_node(event: &FanotifyEvent) -> Option<u64> {
    let without_request = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    Some(rustix::fs::statx(event.fd()?, c"", without_request, StatxFlags::INO).ok()?.stx_ino)
}

fn close(server: &Server, id: u64) {
    server.opened.on_writer_closed(id);
    server.writeback.on_release(id, &server.opened);
}

fn close_all(server: &Server) {
    server.opened.ids().into_iter().for_each(|id| server.opened.on_writer_closed(id));
    server.writeback.release_all();
}

/// So many repeated opens for reading within [`WINDOW`] end the requests.
const REPEATS_MIN: u32 = 1000;
/// How many files a window remembers.
const FILES_MAX: usize = 4096;
const WINDOW: Duration = Duration::from_secs(10);
/// An older kernel can deadlock without the requests: it may evict a file whose readahead waits for the server.
const LINUX_MIN: (u32, u32) = (6, 19);
/// One read returns up to 170 events.
const FULL_BATCH_MIN: usize = 128;
/// The closes of this time share one wakeup.
const BATCH_PAUSE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_scan_of_many_files_ends_the_requests() {
        let rate = OpenRate::default();
        for repeats in [0, REPEATS_MIN] {
            (0..10_000).for_each(|id| rate.count_open(id));
            assert_eq!(lock(&rate.window).repeats, repeats);
        }
    }
}
