//! Threads that may use the server's own mount.
//!
//! Each one has its own descriptor table. If the process is killed while such a thread waits for a worker, the thread stays
//! blocked until `/dev/fuse` is closed. So the thread itself must not keep that device open.

use std::io;
use std::sync::{Arc, mpsc};
use std::thread;

use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::server::Server;

/// A thread that waits for its job.
pub(crate) struct Detached(mpsc::SyncSender<(Arc<Server>, Job)>);

type Job = Box<dyn FnOnce(&Server) + Send>;

impl Detached {
    /// Call this before `/dev/fuse` is opened.
    pub(crate) fn start(name: &str) -> io::Result<Detached> {
        let (begin, begun) = mpsc::sync_channel::<(Arc<Server>, Job)>(1);
        let (report, reported) = mpsc::sync_channel(1);

        thread::Builder::new().name(name.into()).spawn(move || {
            #[expect(unsafe_code, reason = "rustix cannot know which descriptors a thread uses")]
            // SAFETY: The job uses and closes only descriptors that it has opened, and hands none to another thread. This
            // thread never drops the server.
            let _ = report.send(unsafe { unshare_unsafe(UnshareFlags::FILES) });
            if let Ok((server, job)) = begun.recv() {
                job(&std::mem::ManuallyDrop::new(server));
            }
        })?;

        reported.recv().map_err(io::Error::other)??;
        Ok(Detached(begin))
    }

    /// The job must neither use nor drop a descriptor of the server.
    pub(crate) fn begin(self, server: Arc<Server>, job: impl FnOnce(&Server) + Send + 'static) {
        let _ = self.0.send((server, Box::new(job)));
    }
}
