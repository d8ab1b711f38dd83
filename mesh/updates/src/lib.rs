//! Distributes signed releases from board to board, and installs them.
//!
//! An [`Updater`] is the state machine of one board. It has no socket, clock, process or randomness, and its disk is a
//! [`Vfs`](hedgerow_replication::vfs::Vfs). So boards and the simulator run the same code.
//!
//! ```text
//! neighbours ─▶ metadata ─▶ releases ─┬─▶ fetch ─▶ content ─┐
//!           └─▶ notes (results, pauses) ─▶ rollout ─────────┴─▶ install (journal) ─▶ Task
//! ```
//!
//! | word | meaning |
//! |---|---|
//! | release | one version of one package: a target of The Update Framework with our `custom` fields |
//! | content | the bytes of a release. The id is the hash of the list of chunks. |
//! | note | a signed statement of a board or an operator. Every board gets every note. |
//! | cluster report | a note in which a gateway describes its cluster. The text is opaque to the updater. |
//! | slot | one of the two locations (A/B) for the versions of a package |
//!
//! Only [`steps`] uses the operating system: it has the parts of a [`Task`] that need no mesh.

mod bits;
mod content;
mod disk;
pub mod federation;
mod fetch;
mod id;
mod index;
mod install;
pub mod message;
mod metadata;
mod notes;
mod release;
mod rollout;
mod status;
pub mod steps;
mod updater;

pub use content::read_content;
pub use hedgerow_tuf::{BUILD_TIME, Files};
pub use id::Id;
pub use index::Index;
pub use install::{Installed, Step, Task};
pub use metadata::{METADATA_BYTES_MAX, decode_files, encode_files, read_metadata};
pub use notes::{Author, EverywhereOrder, Notary, Note, Phase, Report, Statement};
pub use release::{Hooks, Kind, Release, Rollout, Wave, Window};
pub use rollout::{Cost, Fleet, Member};
pub use status::{BoardStatus, ReleaseStatus, RolloutState, Status};
pub use updater::{Abilities, Effect, Error, Now, Updater};

// Old name, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::EverywhereOrder as Decree;
