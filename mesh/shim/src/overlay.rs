//! Mounts a writable overlay file system over a folder.

pub use hedgerow_sys::overlay::{mount, opaque_attribute};
