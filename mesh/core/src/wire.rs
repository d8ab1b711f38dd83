//! The wire: all messages between nodes, and how they become frames.
//!
//! A frame is a length (u32, little endian, of what follows), a kind (u16, little endian), and a body in the
//! [`codec`]. The driver handles the length; [`encode`] and [`decode`] handle `kind + body`. A message of an
//! unknown kind is skipped and counted, and a body may grow at its end ([`codec`]), so boards can be updated
//! one by one. A mesh speaks the version of its oldest member:
//! [`Members::below`](crate::state::members::Members::below). `wire/versions.rs` is the table of what each
//! version can do.
//!
//! Peers cannot make a node allocate or loop without limit: every list and text in a message has a limit
//! ([`List`](crate::base::bounded::List), [`Text`](crate::base::bounded::Text)), and so has a frame
//! ([`FRAME_BYTES_MAX`]).

pub mod authority;
pub mod copies;
pub(crate) mod direct;
pub mod failover;
pub mod gossip;
pub mod hello;
mod legacy;
pub mod power;
pub mod topics;
mod versions;

use self::authority::{
    App, AppOk, Depart, Departure, Handover, PreVote, PreVoteOk, Signs, Vote, VoteOk, Withdraw,
    Withdrawal,
};
use self::copies::{AskStates, Offer, States, Stored, Unstorable};
pub use self::direct::is_direct;
use self::failover::{
    AskMoves, Claim, Drilled, Grant, JobClaim, Key, Moves, Pass, Prepare, Renew, Shift, Spec,
    Submit, Submitted, Support, WantKey, WantSpec, WantSupport, Working,
};
use self::gossip::{Answer, Ask, Entries, Facts, News, Probe, ProbeAck, Publication, Summary};
use self::hello::{Hello, Refused, Welcome};
use self::power::HookFailed;
use self::topics::{ProfileData, TopicAck, TopicData, WantProfiles};
pub use self::versions::*;
pub use crate::base::codec;
use crate::base::codec::CodecError;
use crate::service::drill::DrillResult;

/// The largest frame without its length field, bytes.
pub const FRAME_BYTES_MAX: usize = codec::DECODE_BYTES_MAX;

macro_rules! messages {
    ($($(#[$doc:meta])* $kind:literal $name:ident,)*) => {
        /// Every message that one node can send to another.
        #[derive(Clone, PartialEq, Eq, Debug)]
        #[allow(clippy::large_enum_variant, reason = "short-lived: built, encoded, dropped")]
        pub enum Message {
            $($(#[$doc])* $name($name),)*
        }

        /// The names of all kinds of messages.
        pub const MESSAGE_NAMES: &[&str] = &[$(stringify!($name)),*];

        impl Message {
            /// The number of this kind of message on the wire.
            pub fn kind(&self) -> u16 {
                match self { $(Self::$name(_) => $kind,)* }
            }

            /// The name of this kind of message, for timelines and counters.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$name(_) => stringify!($name),)* }
            }
        }

        $(impl From<$name> for Message {
            fn from(message: $name) -> Self {
                Self::$name(message)
            }
        })*

        /// Turns a message into `kind + body`.
        ///
        /// # Errors
        /// `TooLarge` if it exceeds [`FRAME_BYTES_MAX`]: then a limit in this program is wrong.
        pub fn encode(message: &Message) -> Result<Vec<u8>, CodecError> {
            let body = match message { $(Message::$name(body) => codec::encode(body)?,)* };
            let len = body.len() + 2;
            if len > FRAME_BYTES_MAX {
                return Err(CodecError::TooLarge { len, max: FRAME_BYTES_MAX });
            }
            let mut frame = Vec::with_capacity(len);
            frame.extend_from_slice(&message.kind().to_le_bytes());
            frame.extend_from_slice(&body);
            Ok(frame)
        }

        /// The [name](Message::name) of a frame's kind, if this version knows the kind.
        pub fn name_of(frame: &[u8]) -> Option<&'static str> {
            match u16::from_le_bytes(*frame.first_chunk()?) {
                $($kind => Some(stringify!($name)),)*
                _ => None,
            }
        }

        /// Turns `kind + body` into a message.
        ///
        /// # Errors
        /// `Unknown`: skip the frame. `Malformed`: the peer is broken.
        pub fn decode(frame: &[u8]) -> Result<Message, FrameError> {
            let Some((kind, body)) = frame.split_first_chunk::<2>() else {
                return Err(FrameError::Malformed("shorter than a kind".to_owned()));
            };
            match u16::from_le_bytes(*kind) {
                $($kind => codec::decode(body).map(Message::$name).map_err(|error| {
                    FrameError::Malformed(format!(concat!(stringify!($name), ": {}"), error))
                }),)*
                kind => Err(FrameError::Unknown(kind)),
            }
        }
    };
}

messages! {
    /// The sender's record and credentials. The first message on every connection.
    1 Hello,
    /// The sender refuses the peer, and says why. The last message on a connection.
    2 Refused,
    /// The sender admits the peer. The signed admission stays valid when the peer's ticket has expired.
    3 Welcome,
    /// Asks whether the peer is alive. Contains a hash of the sender's view of the mesh.
    16 Probe,
    /// The answer to a probe.
    17 ProbeAck,
    /// Asks another observer whether a silent member answers its probes.
    18 Ask,
    /// The other observer has had an answer from the member, and says how long ago.
    19 Answer,
    /// Gossip updates, for a peer of wire version 1.
    20 Facts,
    /// The sender's knowledge as 64 hashes. The receiver answers for those that differ.
    21 Summary,
    /// The member list of the sender, for some of the 64 hashes.
    22 Entries,
    /// Gossip updates.
    23 News,
    /// A message on a topic, from or for a board below wire version 5.
    32 Publication,
    /// Asks whether the receiver would vote for the sender.
    48 PreVote,
    /// The answer to `PreVote`.
    49 PreVoteOk,
    /// Asks for the receiver's vote.
    50 Vote,
    /// The answer to `Vote`.
    51 VoteOk,
    /// The master's heartbeat.
    52 App,
    /// The answer to the master's heartbeat.
    53 AppOk,
    /// The sender wants to leave the mesh.
    54 Depart,
    /// The master's answer: whether that board may leave.
    55 Departure,
    /// A voter signs a table, for the master.
    56 Signs,
    /// An order for the master.
    64 Submit,
    /// The master's answer to an order.
    65 Submitted,
    /// Asks for the order with that hash.
    66 WantSpec,
    /// The order with that hash.
    67 Spec,
    /// The master asks a board to carry out an operator's order.
    68 Pass,
    /// Asks for the key for the secrets of an instance.
    69 WantKey,
    /// The answer to `WantKey`.
    70 Key,
    /// The sender still works on an order.
    71 Working,
    /// The master asks a board to get ready for a new version.
    72 Prepare,
    /// The master asks an active to move an instance.
    73 Shift,
    /// Asks the master which moves would spread the services better.
    74 AskMoves,
    /// The answer to `AskMoves`.
    75 Moves,
    /// The active asks for a new lease of an instance.
    80 Renew,
    /// The new lease.
    81 Grant,
    /// A board tells the master something about a row, so that the master changes the table.
    82 Claim,
    /// The standby has tried to start its copy.
    83 Drilled,
    /// The active asks a voter to extend its lease.
    84 WantSupport,
    /// The voter's promise.
    85 Support,
    /// The active of a job asks the master to record a step of the job.
    86 JobClaim,
    /// As `Drilled`, with the version that was tried.
    87 DrillResult,
    /// The active has a complete state, for the receiver to fetch.
    96 Offer,
    /// The sender holds that state, verified and durable.
    97 Stored,
    /// The sender cannot store that state.
    98 Unstorable,
    /// Asks which states of an instance the receiver has.
    99 AskStates,
    /// The states that the sender has.
    100 States,
    /// The master has stepped down, and votes for the receiver.
    101 Handover,
    /// The sender is about to stop.
    102 Withdraw,
    /// The master's answer: whether it keeps its lease without that board.
    103 Withdrawal,
    /// The sender could not switch a board as the table asks.
    112 HookFailed,
    /// Messages on topics, for subscribers.
    128 TopicData,
    /// The answer to `TopicData`.
    129 TopicAck,
    /// Asks for the subscriptions and the metadata of members.
    130 WantProfiles,
    /// An answer to `WantProfiles`.
    131 ProfileData,
}

/// Why a frame holds no message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// A kind of message of a later version. Skip it.
    #[error("unknown message kind {0}")]
    Unknown(u16),
    /// No message at all: the peer is broken or hostile.
    #[error("{0}")]
    Malformed(String),
}

/// For `#[serde(with)]`: writes a message inside another value as its frame.
pub(crate) mod as_frame {
    use serde::de::{Deserialize, Deserializer, Error as _};
    use serde::ser::{Error as _, Serialize, Serializer};

    use super::Message;

    pub(crate) fn serialize<S: Serializer>(message: &Message, to: S) -> Result<S::Ok, S::Error> {
        super::encode(message).map_err(S::Error::custom)?.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Message, D::Error> {
        super::decode(&Vec::<u8>::deserialize(from)?).map_err(D::Error::custom)
    }
}
