//! The write log on a host, with real bytes. `world/write_log.rs` moves them, and decides when each step happens.
//!
//! ```text
//!            active                                    target
//! content ─▶ Server ─▶ records ═══ batch ═══▶ Inbox ─▶ Tail ─▶ fold ─▶ folder
//!              ▲ answers                        │              ▲
//!              └─ Ledger ◀═══════ receipt ══════┘            states
//! ```
//!
//! The ledger, the records, the inbox, the tail and the fold are production code. The file server and the streams are
//! models.

mod content;
mod mirror;
mod replica;
mod server;

use std::collections::BTreeSet;

use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::interface::lineage;
use hedgerow_core::policy::ledger::{Ledger, Reported};
use hedgerow_replication::log::Position;

pub(crate) use self::replica::Replicas;
pub(crate) use self::server::{Records, Server};
use crate::store::{checkpoint_id, ckpt};

/// What an agent knows of the log of an instance that it runs.
#[derive(Debug, Default)]
pub(crate) struct Sender {
    pub(crate) epoch: Epoch,
    /// The run whose file server the ledger follows.
    pub(crate) run: Option<u32>,
    pub(crate) ledger: Ledger,
    pub(crate) reported: Reported,
    /// The targets for which a batch or its receipt is in transit.
    pub(crate) busy: BTreeSet<NodeId>,
    /// The fsyncs that have left on a direct link: ticket, target, and the end of their records.
    pub(crate) direct: Vec<(u64, NodeId, lineage::Position)>,
}

impl Sender {
    /// The newest ticket that the ledger answers, or a receipt on the direct link.
    pub(crate) fn take_answer(&mut self) -> Option<u64> {
        let is_confirmed = |(_, target, end): &&(u64, NodeId, lineage::Position)| {
            let receipt = self.ledger.receipts.get(target);
            receipt.is_some_and(|it| it >= end && it.parts().0 == end.parts().0)
        };
        let direct = self.direct.iter().filter(is_confirmed).map(|(ticket, ..)| *ticket).max();

        let answer = self.ledger.take_answer().max(direct);
        self.direct.retain(|(ticket, ..)| Some(*ticket) > answer);
        answer
    }
}

fn for_node(position: Position) -> lineage::Position {
    lineage::Position::new(checkpoint_id(position.state), position.offset)
}

fn for_log(position: lineage::Position) -> Position {
    let (state, offset) = position.parts();
    Position { state: ckpt(state), offset }
}
