//! Decides which fsyncs take the [direct link](crate::direct), and sends their records.

use std::sync::Arc;

use hedgerow_replication::log::{Change, Position};

use crate::direct::{Receipts, Requests};
use crate::wire::DirectReceipt;

/// Longer records with a new content of a file go through the agent, which may find a delta for them.
const NEW_CONTENT_BYTES_MAX: usize = 4 << 10;

/// A link that the follower has handed over.
pub(super) struct Shortcut {
    id: u64,
    /// None until the handshake has ended.
    link: Option<(Requests, Arc<Receipts>)>,
    /// The standby has the log up to here, or gets it from this link.
    sent: Position,
    /// Whether a file was created or emptied since the last fsync.
    has_new_content: bool,
}

/// The receipt that answers an fsync without the agent.
pub(crate) struct Awaited {
    receipts: Arc<Receipts>,
    end: Position,
}

impl Awaited {
    /// False: the link has ended without it.
    pub(crate) fn wait(self) -> bool {
        self.receipts.wait_for(self.end).is_ok()
    }
}

impl Shortcut {
    pub(super) fn new(id: u64) -> Self {
        Self { id, link: None, sent: Position::default(), has_new_content: false }
    }

    /// The handshake of the link `id` has ended. That link may have been replaced since.
    pub(super) fn on_connected(&mut self, id: u64, (requests, receipts): (Requests, Receipts)) {
        if id == self.id {
            self.link = Some((requests, Arc::new(receipts)));
        }
    }

    pub(super) fn on_change(&mut self, change: &Change<'_>) {
        self.has_new_content |=
            matches!(change, Change::Create { .. } | Change::Resize { size: 0, .. });
    }

    /// Sends what the standby lacks of the newest records, which begin at `at`. It has got the log up to `received`
    /// through the agent. None: the agent must send these records, too.
    ///
    /// An fsync sends a request also without records. Only that shows that the agent has not closed the link (rule
    /// `direct-only-to-the-sole-need`).
    pub(super) fn send(
        &mut self,
        at: Position,
        records: &[u8],
        received: Position,
    ) -> Option<Awaited> {
        self.sent = self.sent.max(received);
        let has_new_content = std::mem::take(&mut self.has_new_content);
        let (requests, receipts) = self.link.as_mut().filter(|_| self.sent.state == at.state)?;
        let unsent = records.get(self.sent.offset.checked_sub(at.offset)? as usize..)?;
        if has_new_content && unsent.len() > NEW_CONTENT_BYTES_MAX {
            return None;
        }

        let receipts = receipts.clone();
        requests.send(self.sent, unsent).ok()?;
        self.sent.offset += unsent.len() as u64;
        Some(Awaited { receipts, end: self.sent })
    }

    pub(super) fn receipt(&self) -> Option<DirectReceipt> {
        let (_, receipts) = self.link.as_ref()?;
        Some(DirectReceipt { link: self.id, synced: receipts.synced()? })
    }
}
