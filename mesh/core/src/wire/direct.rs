//! Further messages for one peer.
//!
//! They travel in a [`Publication`] whose publisher is no member. Older boards drop it, and no board passes it on.

use serde::{Deserialize, Serialize};

use super::gossip::Publication;
use crate::base::bounded::{List, Text};
use crate::base::codec;
use crate::base::id::{NodeId, PublicKey};
use crate::interface::lineage::Position;
use crate::service::order::Instance;
use crate::state::lineage::{Extent, FORKS_MAX, Fork};
use crate::state::table::{Generation, Row, Table};

const PUBLISHER: NodeId = PublicKey(*b"hedgerow: a message for one peer");

/// A message for one peer. New variants go to the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Direct {
    Comparison(Comparison),
    /// To the only voter, from its partner: a table that the voter has forgotten.
    Table(Box<Table>),
    /// To the master, from its partner: a row that made the partner the active, and that the newest table has forgotten.
    UndoneRow(Box<Row>),
    /// From the only voter to its partner: it decides nothing more in this generation.
    Abdication(Generation),
}

/// The active and a board with a copy tell each other how much data they have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) instance: Instance,
    pub(crate) extent: Extent,
    /// From the active: what the receiver has confirmed as its standby.
    pub(crate) confirmed: Position,
    /// From the active: the latest starts without proof.
    pub(crate) forks: List<Fork, FORKS_MAX>,
    /// From the standby: it lacks what it has confirmed.
    pub(crate) is_outdated: bool,
    /// False: the sender waits for an answer.
    pub(crate) is_answer: bool,
}

impl Direct {
    /// `None` if the message is too large.
    pub(crate) fn wrap(&self) -> Option<Publication> {
        let body = codec::encode(self).ok()?.try_into().ok()?;
        Some(Publication { from: PUBLISHER, seq: 0, topic: Text::capped(""), body })
    }

    /// `None` for a real publication, and for a message of a later version.
    pub(crate) fn inside(publication: &Publication) -> Option<Self> {
        (publication.from == PUBLISHER).then(|| codec::decode(&publication.body).ok())?
    }
}

/// Whether the frame of a publication holds a message for one peer, and so is no traffic of topics.
pub fn is_direct(frame: &[u8]) -> bool {
    let body = frame.get(2..).unwrap_or_default();
    codec::encode(&PUBLISHER).is_ok_and(|publisher| body.starts_with(&publisher))
}
