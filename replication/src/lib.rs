//! Deduplicated, compressed deltas of a service's state, and the store that keeps them.
//!
//! The crate works without the rest of Hedgerow, on Linux. For a delta between two files or folders, see
//! [`delta::files`]. For states in memory and for the format, see [`delta`]. The example below keeps a copy of a folder.
//!
//! The active board sends its whole state once, and then every second or so only the changes. The standby
//! acknowledges a state only when it is verified and durable (Das & Sidhanta; delta, deduplication and
//! compression after Ha et al.; layers after Machen et al.). This crate is that pipeline without the network:
//! everything here is a function of folders, bytes and a disk.
//!
//! ```text
//!  folder ──capture──▶ manifest + chunks ──Encoder──▶ head + frames ──DeltaReceiver──▶ Durable
//!                          │    ▲                                           │
//!                          ▼    │ ancestor: last acknowledged               ▼
//!                         Store (active)                            Store (standby) ──restore──▶ folder
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | state | what a service consists of at one checkpoint: files, links, memory images |
//! | chunk | 16 KiB of content at a fixed offset, identified by its BLAKE3 hash ([`chunk`]) |
//! | manifest | everything about a state but the content; its hash identifies the state ([`manifest`]) |
//! | ancestor | a state both sides have: the last one acknowledged |
//! | delta | one state in transit: a small head, then frames ([`delta`]) |
//! | transfer | the same in the format that older boards read ([`transfer`]) |
//! | log | the changes of a folder since a state ([`log`]) |
//! | pack | what one checkpoint added, in one file that never changes ([`store`]) |
//! | durable | verified, written, synced, renamed, folder synced: may be acknowledged |
//!
//! # One round
//!
//! ```
//! # use std::sync::Arc;
//! # use hedgerow_replication::vfs::OsVfs;
//! use hedgerow_replication::delta::{DeltaReceiver, Effort, Encoder, Index};
//! use hedgerow_replication::{
//!     CaptureOptions, Captured, CkptId, Layer, Store, StoreConfig, capture, restore,
//! };
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let scratch = tempfile::tempdir()?;
//! # let dir = scratch.path();
//! # let (live, copy) = (dir.join("live"), dir.join("copy"));
//! # std::fs::create_dir_all(&live)?;
//! # std::fs::write(live.join("orders.db"), vec![7; 100_000])?;
//! let (disk_a, disk_b) = (OsVfs::new(dir.join("a"))?, OsVfs::new(dir.join("b"))?);
//! let mut active = Store::open(Arc::new(disk_a), StoreConfig::default())?;
//! let mut standby = Store::open(Arc::new(disk_b), StoreConfig::default())?;
//! let (mut last, mut index) = (None::<Captured>, Index::default());
//! for seq in 1..=2 {
//!     // On the active: the service is frozen while this runs.
//!     let options = CaptureOptions {
//!         ckpt: CkptId { epoch: 4, seq },
//!         layer: Layer::Instance,
//!         page_bytes: 4096,
//!         now_ns: 1_767_225_600_000_000_000,
//!         previous: last.as_ref(),
//!         full: false,
//!     };
//!     let mut draft = active.begin("shop")?;
//!     let captured = capture(&live, &options, &mut draft)?;
//!     let _ = draft.commit(&captured.manifest)?;
//!     let chunks = active.chunks("shop");
//!     let mut encoder = Encoder::new(&captured.manifest, last.as_ref().map(|acked| &acked.manifest));
//!     encoder.update_index(&mut index, &chunks, u64::MAX);
//!
//!     // Your transport carries the head and the frames to the standby, and `done` back.
//!     let mut receiver = DeltaReceiver::open(&mut standby, "shop", *encoder.head())?;
//!     encoder.resume_at(receiver.done());
//!     while !encoder.is_done() {
//!         receiver.accept(&encoder.frame(&mut index, &chunks, Effort::Normal)?)?;
//!     }
//!     let durable = receiver.finish(&mut standby)?;
//!     assert_eq!(durable.ckpt(), options.ckpt); // only now: acknowledge
//!     standby.gc("shop", &[])?;
//!     last = Some(captured);
//! #   std::fs::write(live.join("orders.db"), vec![8; 100_000])?;
//! }
//! // The active is gone: start from the newest complete state.
//! let newest = *standby.states("shop").last().ok_or("no state")?;
//! let state = standby.manifest("shop", newest.ckpt)?;
//! restore(&state, &standby.chunks("shop"), &copy, Default::default())?;
//! # assert!(std::fs::read(copy.join("orders.db"))?.iter().all(|&byte| byte == 8));
//! # Ok(())
//! # }
//! ```
//!
//! # What it does not do
//!
//! It has no network. The caller decides which boards may send, which states belong together, and when to collect
//! garbage. Checksums and hashes detect damage, but they do not prove the sender: authenticate the head of a delta.
//! A state has at most 16 GB of content.

pub mod capture;
pub mod chunk;
mod codec;
mod cursor;
pub mod delta;
mod hash;
mod legacy;
pub mod log;
pub mod manifest;
pub mod path;
pub mod place;
pub mod restore;
pub mod store;
pub mod vfs;
mod wire;

pub use capture::{CaptureOptions, Captured, capture};
pub use chunk::ChunkId;
pub use legacy::{btrfs, receive, transfer};
pub use manifest::{CkptId, Layer, ManifestHash, SealedManifest};
pub use receive::Receiver;
pub use restore::restore;
pub use store::{Durable, Store, StoreConfig};
pub use transfer::{Ancestor, Transfer};
