//! The recorder: it writes down every input of a node, so that the same run can be repeated.
//!
//! A node's state depends only on its start values and its calls (rule 1 of the [machine
//! contract](crate::base::machine)). A recording holds both, and for each call a digest of its effects. A replay
//! runs the same code, shows every state on the way, and names the first call whose effects differ.
//!
//! ```text
//! "hedgerow-recording-1\n"   the head: config, seed, journal, store
//! then for each call         length · time · input (none: the timer fired) · digest of its effects
//! ```
//!
//! A recording holds the board's private key, because signatures are effects. Protect it like the data
//! folder. A call at the end that a crash cut off is left out.

use serde::{Deserialize, Serialize};

use super::config::{Config, MembershipTiming};
use super::io::{Effect, Input};
use super::journal::{self, Durable};
use crate::base::bounded::List;
use crate::base::codec::{self, CodecError};
use crate::base::id::{CellId, Keypair};
use crate::base::machine::Time;
use crate::base::promises::Preset;
use crate::node::{Node, RecoverError};
use crate::state::holdings::Held;
use crate::trust::record::{Board, LABELS_MAX, Name};
use crate::trust::ticket::Ticket;

/// The first bytes of a recording.
pub const MAGIC: &[u8] = b"hedgerow-recording-1\n";
/// The version of this code. Another version may behave differently.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The start values of a node.
#[derive(Debug)]
pub struct Head {
    /// The version of the code that ran.
    pub version: String,
    /// The configuration.
    pub config: Config,
    /// The seed of all randomness of this process.
    pub seed: [u8; 32],
    /// The content of the journal.
    pub durable: Durable,
    /// The states in its store.
    pub held: Held,
    /// The node's clock at the start.
    pub now: Time,
}

/// One call of the node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Call {
    /// The node's clock, nanoseconds.
    pub now: u64,
    /// The input. `None`: the timer fired.
    pub input: Option<Input>,
    /// The [`digest`] of the effects.
    pub effects: u64,
}

/// A whole recording.
#[derive(Debug)]
pub struct Recording {
    /// The start values.
    pub head: Head,
    /// The calls, in order.
    pub calls: Vec<Call>,
    /// Bytes at the end that are no complete call.
    pub torn: usize,
}

/// Why a recording cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordingError {
    /// Another kind of file, or a later format.
    #[error("this is not a recording of format 1: make one with `hedgerow up --record FILE`")]
    Format,
    /// The start values are damaged.
    #[error("the head of the recording is damaged: {0}")]
    Head(String),
    /// A call is damaged.
    #[error("call {0} of the recording is damaged: {1}")]
    Call(usize, CodecError),
}

#[derive(Serialize, Deserialize)]
struct StoredHead {
    version: String,
    secret: [u8; 32],
    name: Name,
    cell: CellId,
    board: Board,
    labels: List<(Name, Name), LABELS_MAX>,
    ticket: Option<String>,
    membership: MembershipTiming,
    preset: String,
    seed: [u8; 32],
    now: u64,
}

impl Head {
    /// The start of the file.
    ///
    /// # Errors
    /// A value is larger than a node can have.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let Config { keypair, name, cell, board, labels, ticket, membership, preset } =
            &self.config;
        let stored = StoredHead {
            version: self.version.clone(),
            secret: *keypair.seed(),
            name: name.clone(),
            cell: *cell,
            board: board.clone(),
            labels: labels.clone(),
            ticket: ticket.as_ref().map(Ticket::to_string),
            membership: *membership,
            preset: preset.name.to_owned(),
            seed: self.seed,
            now: self.now.0,
        };
        let mut bytes = MAGIC.to_vec();
        let parts = [codec::encode(&stored)?, codec::encode(&self.held)?];
        for part in parts.into_iter().chain([journal::snapshot(&self.durable)?]) {
            put(&mut bytes, &part);
        }
        Ok(bytes)
    }

    /// A node with these start values.
    ///
    /// # Errors
    /// As [`Node::recover`].
    pub fn node(&self) -> Result<Node, RecoverError> {
        let (config, durable, held) =
            (self.config.clone(), self.durable.clone(), self.held.clone());
        Node::recover(config, self.seed, durable, held, self.now)
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, RecordingError> {
        let short = || RecordingError::Head("it ends too early".to_owned());
        let damaged = |error: &dyn core::fmt::Display| RecordingError::Head(error.to_string());
        let mut part = || take(bytes).ok_or_else(short);
        let stored: StoredHead = codec::decode(part()?).map_err(|e| damaged(&e))?;
        let held: Held = codec::decode(part()?).map_err(|e| damaged(&e))?;
        let durable = journal::scan(part()?).map_err(|e| damaged(&e))?.durable;
        let ticket = stored.ticket.as_deref().map(Ticket::parse).transpose();
        let preset = Preset::named(&stored.preset).ok_or_else(|| damaged(&"an unknown preset"))?;
        let config = Config {
            keypair: Keypair::from_seed(&stored.secret),
            name: stored.name,
            cell: stored.cell,
            board: stored.board,
            labels: stored.labels,
            ticket: ticket.map_err(|e| damaged(&e))?,
            membership: stored.membership,
            preset,
        };
        let (version, seed, now) = (stored.version, stored.seed, Time(stored.now));
        Ok(Self { version, config, seed, durable, held, now })
    }
}

impl Call {
    /// The bytes to append for this call.
    ///
    /// # Errors
    /// The call is larger than any input of a node.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::new();
        put(&mut bytes, &codec::encode(self)?);
        Ok(bytes)
    }
}

impl Recording {
    /// Reads a file.
    ///
    /// # Errors
    /// The file is no recording, or it is damaged before its end.
    pub fn read(file: &[u8]) -> Result<Self, RecordingError> {
        let mut rest = file.strip_prefix(MAGIC).ok_or(RecordingError::Format)?;
        let head = Head::read(&mut rest)?;
        let mut calls = Vec::new();
        while let Some(part) = take(&mut rest) {
            let call = codec::decode(part).map_err(|e| RecordingError::Call(calls.len(), e))?;
            calls.push(call);
        }
        Ok(Self { head, calls, torn: rest.len() })
    }
}

/// A hash that differs if the effects differ in anything visible.
pub fn digest(effects: &[Effect]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for effect in effects {
        hasher.update(format!("{effect:?}\n").as_bytes());
    }
    let mut word = [0; 8];
    word.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(word)
}

fn put(bytes: &mut Vec<u8>, part: &[u8]) {
    let len = u32::try_from(part.len()).unwrap_or(u32::MAX);
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(part);
}

/// The next part, if it is complete.
fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    let (part, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *bytes = rest;
    Some(part)
}
