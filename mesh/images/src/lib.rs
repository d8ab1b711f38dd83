//! The container images of a board.
//!
//! An image comes from a registry, from an archive or from another board. It is unpacked once, and containers share the result as
//! their read-only root. [`Store::fetch`] unpacks it into one folder. The agent keeps a folder for each layer instead, so that
//! images share their layers. The compressed blobs stay, too, so that other boards can get them from here, until the space is
//! needed.
//!
//! The initial files of a volume are also transferred between boards as a blob, or as a stream if they are large.
//!
//! Unpacking needs Linux 5.6 or later. Only root can keep owners and devices.

mod archive;
mod blobs;
mod busy;
mod compression;
pub mod copy;
mod digest;
mod entries;
mod error;
mod fetch;
mod files;
mod free_space;
#[doc(hidden)]
pub mod fuzz;
mod health;
#[doc(hidden)]
pub mod hot;
mod layers;
mod recipe;
mod refusals;
mod registry;
mod store;
mod tree;
mod unpack;
mod variant;
mod volume_archive;
mod volume_files;

pub use archive::{ARCHIVE_FILES_MAX, Imported};
pub use blobs::Blobs;
pub use entries::HEADER_BYTES_MAX;
pub use error::ImageError;
pub use fetch::Progress;
pub use files::Packed;
pub use free_space::RESERVED_BYTES;
pub use health::HealthCheck;
pub use oci_spec::image::ImageConfiguration;
pub use recipe::{LAYERS_MAX, MANIFEST_BYTES_MAX};
pub use registry::{
    ATTEMPTS_MAX, Logins, MANIFEST_TIME_MAX, Registries, SILENCE_MAX, is_path, needed_logins,
    resolve,
};
pub use store::{Image, Removed, Store};
pub use unpack::{ENTRIES_MAX, UNPACKED_BYTES_MAX};
pub use volume_archive::VolumeArchive;
pub use volume_files::{VolumeFiles, VolumeSize};

// Old name, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::RESERVED_BYTES as ROOM_LEFT_FREE;
