//! Makes `sync` and `syncfs` of the service wait like an fsync.
//!
//! The kernel does not pass these calls on to a plain FUSE mount. So the service's processes have a
//! [filter](hedgerow_sys::sync_calls) that reports them. The calls of other programs on the board never wait for a standby.

use std::sync::{Arc, mpsc};
use std::thread;

use hedgerow_sys::sync_calls::{Call, Listener};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::io::Result;

use crate::nodes::ROOT;
use crate::server::Server;
use crate::writeback::errno_of;

/// Serves one call at a time, until all processes of this listener have ended. Without the thread, their calls fail.
pub(crate) fn spawn(server: Arc<Server>, listener: Listener, connection: u32) {
    let _ = thread::Builder::new().name("sync-calls".into()).spawn(move || {
        while let Some(call) = listener.next_call() {
            let result = if is_for_other_mount(&call, connection) { Ok(()) } else { sync(&server) };
            listener.answer(call, result);
        }
    });
}

fn is_for_other_mount(call: &Call, connection: u32) -> bool {
    call.descriptor.is_some_and(|descriptor| {
        let path = format!("/proc/{}/fd/{descriptor}", call.thread);
        // A fresh status would be a request to this server.
        let found = rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty());
        found.is_ok_and(|it| (it.stx_dev_major, it.stx_dev_minor) != (0, connection))
    })
}

/// Returns when the local disk has all changes, and the agent has acknowledged them.
fn sync(server: &Server) -> Result<()> {
    if server.opened.any_mappable() {
        server.pages.flush();
    }

    // The records leave first, so that the other boards sync in parallel with this board.
    let ticket = server.with_tree(|tree| tree.journal.ticket());
    let local = server.backing.open_itself().map_err(errno_of).and_then(rustix::fs::syncfs);

    let (sender, answered) = mpsc::channel::<()>();
    server.syncs.when_answered(ticket, ROOT, move || drop(sender));
    let _ = answered.recv();
    local
}
