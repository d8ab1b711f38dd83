//! The thread that resizes a btrfs image to match the free space of its disk. The thread of the store cannot do that: one
//! capture may take minutes.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hedgerow_replication::btrfs::Image;
use hedgerow_sys::threads::SpawnThread as _;

/// Must be so short that other programs cannot fill the space that an image leaves free on its disk.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A long delay, because even a failed attempt may move much data.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The thread has ended when this is dropped, so the image can be unmounted.
#[derive(Debug)]
pub(crate) struct Resizer {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Resizer {
    /// The first resize is done when this returns. None: the thread cannot be started, and the image keeps its size.
    pub(super) fn start(image: Image) -> Option<Self> {
        let (stop, stopped) = sync_channel(1);
        let (running, is_sized) = sync_channel::<()>(0);
        let follow = move || {
            let mut works = follow(&image, true);
            drop(running);
            let pause = |works| if works { POLL_INTERVAL } else { RETRY_DELAY };
            while stopped.recv_timeout(pause(works)) == Err(RecvTimeoutError::Timeout) {
                works = follow(&image, works);
            }
        };
        let thread = thread::Builder::new().name("hedgerow-image".to_owned()).spawn_boxed(follow);
        let thread =
            thread.inspect_err(|error| tracing::warn!(%error, "a state folder cannot grow"));
        let _ = is_sized.recv();
        Some(Self { stop, thread: Some(thread.ok()?) })
    }
}

impl Drop for Resizer {
    fn drop(&mut self) {
        let _ = self.stop.try_send(());
        // The panic hook has already printed the panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Resizes the image once, and returns whether that succeeded. Only the first failure in a row is logged.
fn follow(image: &Image, has_worked: bool) -> bool {
    let followed = image.follow_disk();
    if let (Err(error), true) = (&followed, has_worked) {
        tracing::warn!(%error, "a state folder may soon be full");
    }
    followed.is_ok()
}
