//! The messages between the updaters of two boards: one line of JSON, and then a body.
//!
//! Any message may be lost or repeated. A board skips the messages and fields that it does not know.

use serde::{Deserialize, Serialize};

use crate::Id;

/// The largest message, bytes. The largest index fits, and so does all metadata.
pub const MESSAGE_BYTES_MAX: usize = crate::METADATA_BYTES_MAX + HEAD_BYTES_MAX;
const HEAD_BYTES_MAX: usize = 1024;

/// How new the metadata of a board is.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Versions {
    /// The version of the root. 0: the board has none.
    pub root: u64,
    /// The version of the timestamp.
    pub timestamp: u64,
    /// The version of the snapshot.
    pub snapshot: u64,
    /// A hash of the timestamp. It reveals two timestamps with one version.
    pub digest: u64,
}

/// The first line of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Head {
    /// The sender's metadata versions, and a hash of its signed statements (notes). If `asks` is set, a receiver with
    /// another summary answers with that summary.
    Summary { versions: Versions, notes: u64, asks: bool },
    /// Asks for the documents that a board with these versions lacks.
    WantMetadata { versions: Versions },
    /// The body has the files.
    Metadata,
    /// Asks for all notes but those whose hashes are in the body.
    WantNotes,
    /// The body has signed notes.
    Notes,
    /// The body has a bit for each chunk that the sender has. If `asks` is set, the receiver answers with its own bits.
    /// `starves` means that the sender's download makes no progress: the receiver then fetches the content for the
    /// sender.
    Have { content: Id, asks: bool, starves: bool },
    /// Asks for the list of chunks (the index).
    WantIndex { content: Id },
    /// The body is the index.
    Index { content: Id },
    /// Asks for a chunk. `starves` means that no other board provides the chunk to the sender.
    Want { content: Id, chunk: u16, starves: bool },
    /// The body is that chunk.
    Chunk { content: Id, chunk: u16 },
    /// The publisher has already sent that chunk to another board. The body has a bit for each such chunk.
    Given { content: Id, chunk: u16 },
}

/// Makes a message.
pub fn encode(head: Head, body: &[u8]) -> Vec<u8> {
    let head = serde_json::to_vec(&head).expect("a head has only numbers and texts");
    [&head[..], b"\n", body].concat()
}

/// None: this version does not know the message.
pub fn decode(message: &[u8]) -> Option<(Head, &[u8])> {
    let end = message.iter().take(HEAD_BYTES_MAX).position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&message[..end]).ok()?, &message[end + 1..]))
}
