//! What boards tell each other about two boards with one key (rule `duplicate-key-refused`).
//!
//! A `Statement` is an extension of a signed node record. All but `Statement::Sees` travel in a bare record, whose
//! incarnation is 0, so they never enter a member list.

use serde::{Deserialize, Serialize};

use super::record::{Board, EXTENSION_BYTES_MAX, ExtensionKind, NodeRecord};
use super::ticket::Address;
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::id::{NodeId, PublicKey};
use crate::wire::WIRE_EXTENSIONS;

/// The most clones that one record names.
const NAMED_MAX: usize = 4;

/// One boot of one board, see [`Board::boot_id`].
pub(crate) type Boot = [u8; 16];
/// The key of a clone, and its address.
pub(crate) type Sighting = (NodeId, Address);

/// A statement of the board that signs the record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Statement {
    /// The boot `rival` has connected with the key of the receiver.
    Asks { rival: Boot },
    /// The signer still runs, and its oldest link has this age. Nobody knows a boot before it begins, so no member can
    /// make this proof from the records of earlier boots.
    Runs { rival: Boot, linked_ms: u64 },
    /// The signer is a clone, and has this address.
    IsClone(Address),
    /// These clones report to the signer.
    Sees(List<Sighting, NAMED_MAX>),
}

/// The id under which a driver presents a *rival*: a second boot that connects with the key `node`, while the first one is
/// connected. Nobody has the private key for that id. Applied twice, this gives `node` again.
pub fn rival_id(node: NodeId) -> NodeId {
    PublicKey(node.0.map(|byte| !byte))
}

impl Statement {
    /// Names as many of these clones as fit into a record. None if there are none.
    pub(crate) fn sees(all: &[Sighting]) -> Option<Self> {
        let first = |count| Self::Sees(List::capped(all.iter().take(count).cloned()));
        let fits = |it: &Self| codec::encode(it).is_ok_and(|it| it.len() <= EXTENSION_BYTES_MAX);
        (1..=all.len().min(NAMED_MAX)).rev().map(first).find(fits)
    }
}

impl Board {
    /// None if the board does not know its boot, or is too old to answer a question about it.
    pub(crate) fn boot(&self) -> Option<Boot> {
        Some(self.boot_id).filter(|id| *id != Boot::default() && self.wire.1 >= WIRE_EXTENSIONS)
    }
}

impl NodeRecord {
    pub(crate) fn statement(&self) -> Option<Statement> {
        self.decode_extension(ExtensionKind::Statement)
    }

    pub(super) fn set_statement(&mut self, statement: Option<&Statement>) {
        let bytes = statement.and_then(|statement| codec::encode(statement).ok());
        self.set_extension(ExtensionKind::Statement, bytes);
    }
}
