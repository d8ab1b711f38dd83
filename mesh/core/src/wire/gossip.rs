//! Messages of membership and topics.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::FRAME_BYTES_MAX;
use crate::base::bounded::{Blob, List, Text};
use crate::base::codec;
use crate::base::id::{Incarnation, NodeId};
use crate::base::signed::Signed;
use crate::service::order::{Serving, SignedOrder};
use crate::state::directory::Announcement;
use crate::state::voters::{SignedTable, VoterChange};
use crate::trust::record::{Admission, Leave, NodeRecord};
use crate::trust::ticket::{Credential, Revocation};

/// The most facts in one message.
pub const FACTS_MAX: usize = 64;
/// The number of hashes in a [`Summary`]. Each covers one bucket of members.
pub const BUCKETS: usize = 64;
/// The most entries in one [`Entries`] message.
pub const ENTRIES_MAX: usize = 1024;
/// The most boards on the route of a question, the first and the last one included.
pub const ROUTE_MAX: usize = 6;
/// The longest name of a topic, such as `telemetry:pi-3:temp`, bytes.
pub const TOPIC_BYTES_MAX: usize = 128;
/// The largest message on a topic, bytes.
pub const PUBLICATION_BYTES_MAX: usize = 16 * 1024;

/// Asks whether the receiver is there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Probe {
    /// Sent back in the answer.
    pub seq: u64,
    /// A hash of what the sender knows. If the hashes of both sides differ for long, the two compare.
    pub view: u64,
}

/// The answer to a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProbeAck {
    /// `seq` of the probe.
    pub seq: u64,
    /// A hash of what the answering board knows.
    pub view: u64,
}

/// Asks another observer whether `subject` answers its probes. The question travels along `route`, and the [`Answer`]
/// travels back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ask {
    /// Sent back in the answer.
    pub seq: u64,
    /// The silent member.
    pub subject: NodeId,
    /// The observer answers at once if the subject answered a probe that left at most this many milliseconds
    /// ago. Otherwise the observer probes it first. More than 3.75 s counts as 3.75 s.
    pub fresh_ms: u32,
    /// The asking board, the boards on the way, and the board that is asked.
    pub route: List<NodeId, ROUTE_MAX>,
    /// The index in `route` of the board that receives this message.
    pub at: u8,
}

/// The sender has had an answer from `subject` directly. An observer never sends this from second-hand knowledge.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// `seq` of the question.
    pub seq: u64,
    /// The silent member.
    pub subject: NodeId,
    /// How long ago the newest probe left that the subject answered, milliseconds.
    pub heard_ms: u32,
    /// The route of the question.
    pub route: List<NodeId, ROUTE_MAX>,
    /// The index in `route` of the board that receives this message.
    pub at: u8,
}

/// A batch of gossip updates for a peer of wire version 1. That version cannot read a message with an unknown fact.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Facts {
    /// Oldest first.
    pub facts: List<Fact, FACTS_MAX>,
}

/// A batch of gossip updates. Each fact has its own length, so a board skips kinds that it does not know, and each fact
/// may grow at its end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct News {
    /// Oldest first.
    pub facts: List<Item, FACTS_MAX>,
}

impl News {
    /// The facts of kinds that this version knows.
    pub fn known(self) -> Facts {
        let known = self.facts.into_iter().filter_map(|item| match item {
            Item::Known(fact) => Some(fact),
            Item::Later(_) => None,
        });
        Facts { facts: List::capped(known) }
    }
}

impl From<Facts> for News {
    fn from(facts: Facts) -> Self {
        Self { facts: List::capped(facts.facts.into_iter().map(Item::Known)) }
    }
}

/// One fact in [`News`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item {
    /// A fact that this version knows.
    Known(Fact),
    /// A fact of a later version; the number of its kind.
    Later(u8),
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = match self {
            Self::Known(fact) => codec::encode(fact).map_err(ser::Error::custom)?,
            Self::Later(kind) => vec![*kind],
        };
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Blob::<FRAME_BYTES_MAX>::deserialize(deserializer)?;
        match bytes.first() {
            Some(kind) if *kind >= FACT_KINDS => Ok(Self::Later(*kind)),
            _ => codec::decode(&bytes).map(Self::Known).map_err(de::Error::custom),
        }
    }
}

/// One gossip update. It is pushed at once, and the comparison of hashes repairs a loss.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fact {
    /// A board was admitted. The fact contains everything that is needed to check this offline.
    Joined(Box<Joined>),
    /// A known board signed its record again: it lives, or its record has changed.
    Alive(Box<Signed<NodeRecord>>),
    /// `by` lost contact with `subject`, and no other observer confirmed that `subject` is alive.
    Alert {
        /// The silent member.
        subject: NodeId,
        /// The incarnation that fell silent. A higher one cancels the alert.
        incarnation: Incarnation,
        /// The observer that noticed it itself.
        by: NodeId,
    },
    /// The sender declared `subject` down. Sent only when two boards compare; each board decides by itself.
    Down {
        /// The member.
        subject: NodeId,
        /// The incarnation that was declared down.
        incarnation: Incarnation,
    },
    /// A board left the mesh on purpose.
    Left(Box<Signed<Leave>>),
    /// A ticket or a board was revoked.
    Revoked(Box<Signed<Revocation>>),
    /// A placement table was committed: for a peer of wire version 1.
    Chosen(Box<Announcement>),
    /// An active says where its service can be reached.
    Serving(Box<Signed<Serving>>),
    /// A table was committed.
    Table(Box<SignedTable>),
    /// An earlier signed change of the voters. Boards that were away need it to verify the table.
    Voters(Box<VoterChange>),
    /// The order that began this generation of the table. Boards that were away need it to verify the table.
    Recovered(Box<SignedOrder>),
    /// The order by which a board that is gone permanently counts as left.
    Forgotten(Box<SignedOrder>),
}

/// The number of kinds that this version knows. A new kind goes to the end, and is sent only to peers whose
/// wire version has it.
const FACT_KINDS: u8 = 12;

/// A member's record and its credentials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Joined {
    /// The member's own signed record.
    pub record: Signed<NodeRecord>,
    /// The chain of signatures from the root key.
    pub credential: Credential,
    /// The statement of the member that let it in. `None` for the founder, whose ticket never expires.
    pub admission: Option<Signed<Admission>>,
}

/// The sender's knowledge, as one hash for each bucket of members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The hash of each bucket; always [`BUCKETS`] values.
    pub buckets: List<u64, BUCKETS>,
    /// The hash of the known revocations.
    pub revocations: u64,
    /// The hash of the newest known table, and of where services can be reached.
    pub directory: u64,
}

/// The sender's member list, for some buckets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entries {
    /// Bit i is set if `entries` has all members of bucket i that the sender knows.
    pub buckets: u64,
    /// Member, incarnation and state.
    pub entries: List<Entry, ENTRIES_MAX>,
    /// True if the sender may lack revocations or the newest table.
    pub rest: bool,
    /// True if this answers another `Entries`. The receiver then sends no entries back.
    pub reply: bool,
}

/// One line of the member list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The member.
    pub node: NodeId,
    /// The highest incarnation that the sender knows.
    pub incarnation: Incarnation,
    /// The state at that incarnation.
    pub standing: Liveness,
}

/// The status of a member at one incarnation. Within an incarnation, a later variant overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Liveness {
    /// The member is believed to be there.
    Up,
    /// The member was declared down. A higher incarnation refutes that.
    Down,
    /// The member left on purpose, or was revoked or forgotten.
    Left,
}

#[doc(hidden)]
pub use self::Liveness as Standing;

/// A message on a topic. It goes to all members, and nothing repairs a loss.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Publication {
    /// The publisher.
    pub from: NodeId,
    /// A number that tells the messages of one publisher apart.
    pub seq: u64,
    /// Such as `telemetry:<node>:<metric>`.
    pub topic: Text<TOPIC_BYTES_MAX>,
    /// The message.
    pub body: Blob<PUBLICATION_BYTES_MAX>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::PublicKey;
    use crate::wire::{Message, decode, encode};

    #[test]
    fn a_fact_of_a_later_version_is_skipped_and_the_others_are_read() {
        let fact = |n| Fact::Down { subject: PublicKey([n; 32]), incarnation: Incarnation(1) };
        let items = [Item::Known(fact(1)), Item::Later(FACT_KINDS), Item::Known(fact(2))];
        let sent = Message::from(News { facts: List::capped(items) });
        let Ok(Message::News(batch)) = decode(&encode(&sent).unwrap()) else { panic!("not news") };
        assert_eq!(batch.known().facts, List::capped([fact(1), fact(2)]));
    }

    #[test]
    fn the_last_kind_of_fact_is_known() {
        let last = Fact::Forgotten(Box::new(crate::service::order::samples::run(1)));
        let batch = News::from(Facts { facts: List::capped([last]) });
        let bytes = codec::encode(&batch).unwrap();
        assert_eq!(codec::decode::<News>(&bytes).unwrap(), batch);
    }
}
