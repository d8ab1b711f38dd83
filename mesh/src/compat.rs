//! The public paths of inner parts. Programs that were written against a release use them, and so does the
//! `hedgerow` program. rustdoc hides them, because an application needs none of them.

#[cfg(feature = "membership")]
pub mod net;
pub mod proto;

#[doc(hidden)]
pub use hedgerow_core::words;
#[cfg(feature = "workloads")]
#[doc(hidden)]
pub use hedgerow_sys::clock;

/// The control socket.
#[cfg(feature = "control")]
pub mod control {
    pub use crate::api::{Control, ShortPath, schema};
}
