//! What everything else is built from: identifiers, bounded collections, signatures, time and the byte format.

pub mod bounded;
pub mod codec;
pub mod extensions;
pub mod id;
pub mod machine;
pub mod promises;
#[cfg(feature = "schema")]
mod schema;
pub mod signed;
mod verified;
