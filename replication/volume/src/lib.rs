//! A volume is a plain folder with an index on disk. See `docs/design/volumes.md`.
//!
//! This is an inner crate of Hedgerow. Its interface changes without notice.

pub mod delta;
mod error;
mod fold;
pub mod follow;
pub mod frame;
pub mod fs;
pub mod guard;
pub mod manifest;
mod packs;
pub mod parts;
pub mod scan;
pub mod state;
pub mod tree;
pub mod volume;

pub use self::error::{Error, Result};
pub use self::fold::Demand;
