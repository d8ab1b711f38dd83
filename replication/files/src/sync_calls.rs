//! Makes `sync` and `syncfs` of the service wait like an fsync.
//!
//! The service's processes have a [filter](hedgerow_sys::sync_calls) that reports these calls. So the calls of other programs
//! on the board never wait for a standby.

use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, thread};

use hedgerow_sys::mounts::Mount;
use hedgerow_sys::sync_calls::{Call, Listener};

use crate::nodes::ROOT;
use crate::server::Server;

/// The calls of one listener.
struct Calls {
    server: Arc<Server>,
    listener: Listener,
    /// Stays open, because `syncfs` reports the write errors since its descriptor was opened.
    backing: fs::File,
}

/// Serves the calls until all processes of this listener have ended. Without the thread, their calls fail.
pub(crate) fn spawn(server: Arc<Server>, listener: Listener, connection: u32) {
    let Ok(backing) = server.backing.open_itself() else { return };
    let calls = Arc::new(Calls { server, listener, backing });

    let _ = thread::Builder::new().name("sync-calls".into()).spawn(move || {
        while let Some(call) = calls.listener.next_call() {
            if is_for_other_mount(call, connection) == Some(true) {
                calls.listener.answer(call, Ok(()));
                continue;
            }

            // This thread avoids waiting, because any signal interrupts a call that it has not received yet.
            let shared = calls.clone();
            let has_thread = Arc::strong_count(&calls) <= THREADS_MAX
                && thread::Builder::new().spawn(move || shared.serve(call)).is_ok();
            if !has_thread {
                calls.serve(call);
            }
        }
    });
}

/// It reads only `/proc`, because a status of the file could be a request to this server.
fn is_for_other_mount(call: Call, connection: u32) -> Option<bool> {
    let read = |name: &str| fs::read(format!("/proc/{}/{name}", call.thread)).ok();
    let facts = String::from_utf8(read(&format!("fdinfo/{}", call.descriptor?))?).ok()?;
    let id: u32 = facts.lines().find_map(|it| it.strip_prefix("mnt_id:"))?.trim().parse().ok()?;
    let mount = Mount::parse_all(read("mountinfo")?).into_iter().find(|it| it.id == id)?;

    // A service may mount an overlay that keeps its changes in a volume.
    Some(mount.device != (0, connection) && mount.kind != "overlay")
}

impl Calls {
    /// Answers when the local disk has all changes, and the agent has acknowledged them.
    fn serve(&self, call: Call) {
        let Self { server, listener, backing } = self;
        if server.opened.any_mappable() {
            server.pages.flush_within(Duration::MAX);
        }

        // The records leave first, so that the other boards sync in parallel with this board. `sync` itself writes all
        // local disks when it continues, and reports no errors.
        let ticket = server.with_tree(|tree| tree.journal.ticket());
        let local = call.descriptor.map_or(Ok(()), |_| rustix::fs::syncfs(backing));

        let (sender, answered) = mpsc::channel::<()>();
        server.syncs.when_answered(ticket, ROOT, move || drop(sender));
        let _ = answered.recv();
        listener.answer(call, local);
    }
}

/// How many calls of one listener wait at once. Further ones queue in the kernel.
const THREADS_MAX: usize = 64;
