//! A verifier for [The Update Framework](https://theupdateframework.github.io/specification/latest/) (TUF) 1.0.
//!
//! The crate takes bytes and a time, and says which files may be installed. It opens no socket and no file, and
//! it reads no clock. All times are seconds since 1970.
//!
//! ```text
//! root ─ names the keys of ─▶ timestamp ─ pins ─▶ snapshot ─ pins ─▶ targets ─ delegates to ─▶ other roles
//! ```
//!
//! - [`Verifier`] is the client workflow (section 5 of the specification), one document at a time. Use it with a
//!   server.
//! - [`Trusted`] holds a complete verified repository, and can forward it. Use it between peers.
//! - The module `author` (feature `author`) creates and signs repositories.
//!
//! ```
//! use hedgerow_tuf::{BUILD_TIME, Error, Files, Trusted};
//!
//! fn may_install(root: &[u8], from_peer: &Files, content: &[u8], clock: u64) -> Result<bool, Error> {
//!     let mut trusted = Trusted::new(root)?;
//!     trusted.absorb(from_peer)?;
//!     let target = trusted.target("stable/web", clock.max(BUILD_TIME))?;
//!     Ok(target.is_some_and(|target| target.verify(content).is_ok()))
//! }
//! ```

#[cfg(feature = "author")]
pub mod author;
mod document;
mod error;
mod floors;
mod json;
mod keys;
mod roles;
mod target;
mod trusted;
mod verifier;

pub use document::{date, file_name};
pub use error::Error;
pub use json::canonical;
pub use keys::PublicKey;
pub use target::Target;
pub use trusted::{Files, Trusted, Versions};
pub use verifier::{Lookup, Request, Verifier};

/// The time at which this crate was compiled, or `SOURCE_DATE_EPOCH`.
pub const BUILD_TIME: u64 = match u64::from_str_radix(env!("HEDGEROW_BUILD_TIME"), 10) {
    Ok(time) => time,
    Err(_) => panic!("the build script writes a number"),
};
/// The largest document.
pub const DOCUMENT_BYTES_MAX: usize = 512 << 10;
/// The largest timestamp document.
pub const TIMESTAMP_BYTES_MAX: usize = 16 << 10;
/// The maximum total size of all documents of a [`Trusted`].
pub const BUNDLE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of delegated roles that one search visits, and that a [`Trusted`] holds.
pub const DELEGATIONS_MAX: usize = 32;
/// The maximum number of new roots in one run.
pub const ROOTS_MAX: usize = 256;
/// The longest path of a target, and the longest pattern for such paths.
pub const PATH_BYTES_MAX: usize = 1024;
