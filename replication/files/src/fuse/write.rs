//! The path of one write, from the kernel's request to its reply.
//!
//! 1. [`Write::serve`] makes sure that the old bytes around the write are intact.
//! 2. [`Write::submit`] waits for the disk if this is bulk data, or if the guard must save old bytes. A hold then queues the
//!    write.
//! 3. [`Write::apply`] runs under the lock of the tree. It checks the space, changes the file, and logs the change.
//! 4. The reply waits for the agent only if the service is too far ahead of its standby.

use std::sync::Arc;

use fuser::{ReplyWrite, WriteFlags};
use rustix::io::Result;

use super::errno;
use crate::opened::AccessMode;
use crate::server::Server;
use crate::tree::{Caller, Outcome, Tree};
use crate::verify::Checked;
use crate::writeback;

/// A write request without its bytes, which are copied only if the request has to wait.
#[derive(Clone, Copy)]
pub(super) struct Write {
    pub(super) id: u64,
    pub(super) offset: u64,
    pub(super) caller: Caller,
    pub(super) flags: WriteFlags,
    /// Never [`AccessMode::Read`].
    pub(super) access: AccessMode,
}

/// A write that succeeds, perhaps with fewer bytes.
struct Accepted {
    written: usize,
    /// The ticket that the reply waits for. 0: none.
    ticket: u64,
}

impl Write {
    pub(super) fn serve(self, server: &Arc<Server>, bytes: &[u8], reply: ReplyWrite) {
        let (file, size) = match server.file(self.id, self.access) {
            Ok(found) => found,
            Err(error) => return reply.error(errno(error)),
        };

        let changed = self.offset..self.offset.saturating_add(bytes.len() as u64);
        let file = Checked::new(server, self.id, file);
        file.before_change(changed, size, bytes, move |server, intact, bytes| {
            self.submit(server, intact, bytes, reply);
        });
    }

    fn submit(self, server: &Arc<Server>, intact: Result<()>, bytes: &[u8], reply: ReplyWrite) {
        writeback::before_write(server, self.id, self.offset, bytes.len() as u64);

        let changed = self.offset..self.offset.saturating_add(bytes.len() as u64);
        if intact.is_ok()
            && let Some(flush) = server.unless_held(|tree| tree.prepare_write(self.id, changed))
        {
            flush.run();
        }

        let waits = server.syncs.waits();
        let shared = server.clone();
        let answer = move |result| match result {
            Ok(Accepted { written, ticket }) => {
                shared.syncs.when_answered(ticket, self.id, move || reply.written(written as u32));
            }
            Err(error) => reply.error(errno(error)),
        };
        let apply = move |tree: &mut Tree, bytes: &[u8]| self.apply(tree, intact, bytes, waits);
        server.change_with(bytes, apply, answer);

        server.pages.arm();
    }

    /// Changes the file and logs the change, unless the old bytes are damaged (`intact`) or the new ones do not fit.
    ///
    /// `waits` says whether the service waits for the agent's acknowledgements at all.
    fn apply(
        self,
        tree: &mut Tree,
        intact: Result<()>,
        bytes: &[u8],
        waits: bool,
    ) -> Result<Accepted> {
        // The cache may have closed the descriptor while the write was queued.
        tree.file(self.id, self.access)?;

        let fits = tree.check_range(self.caller, self.id, self.offset, bytes.len() as u64);
        if self.flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            return self.apply_mapped_pages(tree, bytes);
        }

        let attempt = intact.and(fits).and_then(|()| self.write_to(tree, bytes));
        let Outcome { written, result } =
            attempt.unwrap_or_else(|error| Outcome { written: 0, result: Err(error) });
        let ticket = if waits { tree.journal.pace(written as u64) } else { 0 };

        match result {
            Err(error) if written == 0 => Err(error),
            // As in write(2), an error after the first byte only makes the write short.
            _ => Ok(Accepted { written, ticket }),
        }
    }

    /// Writes the pages that the kernel flushes from a memory mapping. No failed check refuses them: they have no
    /// caller, and a refusal would lose them.
    fn apply_mapped_pages(self, tree: &mut Tree, bytes: &[u8]) -> Result<Accepted> {
        let Outcome { written, result } = self.write_to(tree, bytes)?;
        // The kernel would treat a short write as complete, so each error fails the whole request.
        result?;

        // A capture waits for these pages, so they must not wait for its state.
        Ok(Accepted { written, ticket: 0 })
    }

    fn write_to(self, tree: &mut Tree, bytes: &[u8]) -> Result<Outcome> {
        // The kernel sets this flag if the caller may not keep the setuid and setgid bits of the file.
        let is_unprivileged = self.flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
        tree.write(self.id, self.offset, bytes, is_unprivileged.then_some(self.caller))
    }
}
