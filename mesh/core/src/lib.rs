//! The pure core of Hedgerow: every rule of the protocol, no input or output.
//!
//! Read [`base::machine`], then [`interface::io`], then [`node`]. Applications use the crate `hedgerow`.

pub mod base;
pub mod interface;
pub mod node;
pub mod parts;
pub mod policy;
pub mod service;
pub mod state;
pub mod trust;
pub mod wire;
pub mod words;
