//! The rules of maps, leaders and queues.
//!
//! The machines here have no socket, no clock and no randomness, and their files are behind the trait `Disk`. So boards
//! and the simulator run the same code. `docs/design/maps.md` explains the rules.
//!
//! This is an inner crate. Applications use it through `hedgerow`, and all of it may change in any release.

#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod exact;
#[doc(hidden)]
pub mod frames;
#[doc(hidden)]
pub mod maps;
#[doc(hidden)]
pub mod queues;
