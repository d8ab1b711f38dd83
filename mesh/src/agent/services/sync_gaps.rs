//! Boards on which a `sync` of a service may not wait for the standby. Such a board marks that in its metadata, so that
//! `status` on each board knows it.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::FsyncState;
use hedgerow_sys::sync_calls::Gap;

use crate::agent::problems::Remark;
use crate::agent::{Client, maps};

const MARK: &str = ".sync-gap";
const INTERRUPTIBLE: &str = "interruptible";
const NO_LISTENER: &str = "no-listener";

impl Client {
    pub(super) fn mark_sync_gap(&self) {
        let value = match Gap::probe() {
            Ok(None) => None,
            Ok(Some(Gap::Interruptible)) => Some(INTERRUPTIBLE),
            Ok(Some(Gap::NoListener)) | Err(_) => Some(NO_LISTENER),
        };
        self.set_mark(MARK, value);
    }

    /// The notice for an instance whose fsyncs are protected on a board with the mark.
    pub(super) fn sync_gap_of(&self, view: &InstanceView) -> Option<Remark> {
        // The maps call their file server directly.
        if view.fsync_state() != Some(FsyncState::Protected) || view.service() == maps::SERVICE {
            return None;
        }

        let boards = self.application.boards.borrow();
        let cause = match &**boards.get(view.boards.first()?)?.meta.get(MARK)? {
            INTERRUPTIBLE => {
                "has a Linux before 5.19, where a signal ends the wait for the standby"
            }
            _ => "lacks seccomp, or another program intercepts its system calls",
        };
        let text = format!(
            "a failover can lose writes that it has saved only with `sync` or `syncfs`, because {} {cause}. \
             Call fsync or `sync FILE` instead",
            view.active
        );
        Some(Remark::notice("sync-unprotected", text))
    }
}
