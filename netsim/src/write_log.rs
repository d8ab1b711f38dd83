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
}

fn for_node(position: Position) -> lineage::Position {
    lineage::Position::new(checkpoint_id(position.state), position.offset)
}

fn for_log(position: lineage::Position) -> Position {
    let (state, offset) = position.parts();
    Position { state: ckpt(state), offset }
}
