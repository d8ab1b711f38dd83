//! Deltas: a new state, encoded as differences from an old state that the receiver has.
//!
//! | to | use |
//! |---|---|
//! | make and apply a delta file between two files or folders | [`files`] |
//! | make a delta of two states in memory | [`Delta`] |
//! | send a delta while it is made | [`Encoder`], and a [`Governor`] for its [`Effort`] |
//! | receive a delta into a [`Store`](crate::Store), and resume it after a disconnect | [`DeltaReceiver`] |
//! | receive a delta into chunks of your own | [`Decoder`] |
//!
//! ```
//! use hedgerow_replication::chunk::MemChunks;
//! use hedgerow_replication::delta::{Delta, Effort, Index};
//! use hedgerow_replication::manifest::{ManifestBuilder, Meta};
//! use hedgerow_replication::path::RelPath;
//! use hedgerow_replication::{CkptId, Layer, SealedManifest};
//! # type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
//!
//! fn state(seq: u64, text: &str, chunks: &mut MemChunks) -> Result<SealedManifest> {
//!     let mut builder = ManifestBuilder::new(CkptId { epoch: 1, seq }, Layer::Instance, 4096);
//!     builder.file(RelPath::new("orders")?, Meta::default(), text.as_bytes(), chunks)?;
//!     Ok(builder.seal()?)
//! }
//!
//! # fn main() -> Result<()> {
//! let orders: String = (0..20_000).map(|number| format!("order {number}\n")).collect();
//! let mut sender = MemChunks::default();
//! let old = state(1, &orders, &mut sender)?;
//! let mut receiver = sender.clone();
//!
//! // A new first line moves every byte of the file.
//! let new = state(2, &format!("urgent\n{orders}"), &mut sender)?;
//! let mut index = Index::default(); // keep it for the next round
//! let delta = Delta::make(&new, Some(&old), &sender, &mut index, Effort::Normal)?;
//! assert!(delta.len_bytes() < 400);
//! assert_eq!(delta.apply(Some(&old), &mut receiver)?.hash(), new.hash());
//! # Ok(())
//! # }
//! ```
//!
//! # How it works
//!
//! Both sides number all chunks in one sequence: the chunks of the old state, then the chunks of the new state. The
//! last chunks of each state hold its *outline*, which is the manifest without the chunk hashes. A delta describes each
//! chunk of the new state by earlier bytes of this sequence:
//!
//! - A chunk that is in the sequence already is *kept*. A run of such chunks costs about two bytes.
//! - Any other chunk consists of *copies* from anywhere in the sequence, *differences* to earlier bytes (counters, addresses in
//!   programs), and *literals*. zstd compresses the literals with similar chunks as its prefix.
//!
//! The receiver computes the chunk hashes, and inserts them into the outline. The resulting manifest must have the hash
//! in the [`Head`]. This one comparison verifies the entire state.
//!
//! A delta is a head and a series of *frames*. Each frame has a checksum, and describes the next chunks. A frame
//! depends on earlier chunks, but not on their encoding. So the compression level may change with each frame, and a
//! sender can resume at any chunk, also after a restart.

mod decode;
mod effort;
mod encode;
mod error;
pub mod files;
mod frame;
mod head;
mod index;
mod matcher;
mod outline;
mod receive;
mod sequence;
mod steps;

pub use self::decode::{ChunkStore, Decoder};
pub use self::effort::{Effort, Governor};
pub use self::encode::Encoder;
pub use self::error::DeltaError;
pub use self::frame::FRAME_BYTES_MAX;
pub use self::head::{HEAD_BYTES_MAX, Head};
pub use self::index::{INDEX_BYTES_MAX, Index};
pub use self::receive::DeltaReceiver;
pub use self::steps::DeltaStats;

#[doc(hidden)]
pub use self::DeltaStats as Makeup;
use crate::chunk::ChunkSource;
use crate::manifest::SealedManifest;

/// A complete delta in memory.
#[derive(Clone, Debug)]
pub struct Delta {
    /// Identifies the old and the new state.
    pub head: Head,
    /// The frames, in order.
    pub frames: Vec<Vec<u8>>,
}

impl Delta {
    /// The delta from `old` to `new`; without `old`, the whole state. `chunks` holds the content of both states.
    pub fn make(
        new: &SealedManifest,
        old: Option<&SealedManifest>,
        chunks: &dyn ChunkSource,
        index: &mut Index,
        effort: Effort,
    ) -> Result<Self, DeltaError> {
        let mut encoder = Encoder::new(new, old);
        encoder.update_index(index, chunks, u64::MAX);
        let mut frames = Vec::new();
        while !encoder.is_done() {
            frames.push(encoder.frame(index, chunks, effort)?);
        }
        Ok(Self { head: *encoder.head(), frames })
    }

    /// Returns the new state, verified. `chunks` holds the content of `old`, and gets the new content.
    pub fn apply(
        &self,
        old: Option<&SealedManifest>,
        chunks: &mut dyn ChunkStore,
    ) -> Result<SealedManifest, DeltaError> {
        let mut decoder = Decoder::new(self.head, old)?;
        for frame in &self.frames {
            decoder.frame(frame, chunks)?;
        }
        decoder.finish(chunks)
    }

    /// The length of the head and all frames.
    pub fn len_bytes(&self) -> usize {
        self.head.to_bytes().len() + self.frames.iter().map(Vec::len).sum::<usize>()
    }
}
