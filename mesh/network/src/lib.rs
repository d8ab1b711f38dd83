//! The network of a board. Applications use the crate `hedgerow`.
//!
//! - [`swarm`]: connections to other boards through libp2p, also across NATs.
//! - [`publish`]: ports on which every board accepts the clients of a service.
//! - `names`: `NAME.local` on the LAN.
//! - [`pace`]: flow control, so that large transfers do not delay heartbeats.

#![allow(rustdoc::private_intra_doc_links, reason = "an inner crate: its readers have the source")]

pub mod bucket;
#[cfg(feature = "services")]
pub mod names;
pub mod pace;
pub mod publish;
pub mod swarm;
