//! The manifest: the list of everything in a state, with the hash of each chunk.
//!
//! A manifest lists every file, folder, link and whiteout of one captured state, with metadata and with the chunks of
//! each file. Its BLAKE3 hash identifies the state: two boards with the same [`ManifestHash`] have the same bytes. A
//! capture creates the manifest, a delta transfers it, the store keeps it beside the chunks, and a restore reads it.
//!
//! The rest of the crate accepts only a [`SealedManifest`]: checked, with its bytes and hash. The bytes are
//! kept as received and never encoded again. The checks make a manifest from another board harmless: every
//! parent must be a *folder of the same manifest*, so nothing can be written through a symlink, and paths
//! cannot leave the state's folder ([`crate::path`]).
//!
//! A manifest has no file content. It does not say which state is the newest: the master's placement table does.
//! `ancestor` is the previously captured state. A transfer names its own base, the last *acknowledged* state, which may
//! be older. Memory images and files are consistent because they are entries of one manifest.

mod build;
mod check;
mod extents;

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

pub use self::build::ManifestBuilder;
pub(crate) use self::build::put_chunk;
pub use self::extents::{ChunkAt, Extent, FileBody};
pub use crate::hash::ManifestHash;
use crate::path::{Blob, RelPath};
use crate::wire::{self, Magic, WireError, bounded};

const MAGIC: Magic = *b"HGM\x01";

/// The maximum size of a manifest. With 32 bytes per chunk of 16 KiB, this is enough for 16 GB of state.
pub const MANIFEST_BYTES_MAX: usize = 32 << 20;
/// The maximum number of entries of a manifest. A Debian root filesystem has about 30,000.
pub const ENTRIES_MAX: usize = 1 << 19;
/// The maximum number of extended attributes of an entry that are replicated.
pub const XATTRS_MAX: usize = 32;
/// The maximum number of extended attributes of all entries together. Each takes 48 bytes of memory, but as few as two
/// in a manifest.
const XATTRS_TOTAL_MAX: usize = 1 << 21;
/// Longest value of an extended attribute, in bytes: Linux's limit.
pub const XATTR_BYTES_MAX: usize = 64 << 10;

/// The id of a checkpoint. The store's key is this id together with the name of the instance.
///
/// Ordered by epoch, then by number. Within one history of states, a greater id is newer.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct CkptId {
    /// Epoch under which the state was captured.
    pub epoch: u64,
    /// Number of the checkpoint within its epoch; must never name two different states.
    pub seq: u64,
}

impl core::fmt::Display for CkptId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}.{}", self.epoch, self.seq)
    }
}

/// The layer of a service that a manifest describes. Base and application are only sent to boards that lack
/// them; the instance layer changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Layer {
    /// Operating system files shared by many services.
    Base,
    /// The service's own program files.
    Application,
    /// The running instance: its data and memory.
    Instance,
}

/// What a state consists of. See the module documentation; [`SealedManifest`] is the checked form.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// Page size of the machine that captured it, in bytes; a power of two from 4 to 64 KiB.
    pub page_bytes: u32,
    /// Length of every chunk but the last of a file, in bytes; a multiple of the page size.
    pub chunk_bytes: u32,
    /// The state captured before this one, `None` for a first one.
    pub ancestor: Option<ManifestHash>,
    /// Which checkpoint this is.
    pub ckpt: CkptId,
    /// Which layer it describes.
    pub layer: Layer,
    /// Metadata of the folder itself.
    pub root: Meta,
    /// Everything in it, strictly ascending by path. At most [`ENTRIES_MAX`].
    #[serde(deserialize_with = "bounded_entries")]
    pub entries: Vec<Entry>,
}

fn bounded_entries<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Entry>, D::Error> {
    wire::bounded_with_parts::<D, Entry, ENTRIES_MAX>(
        from,
        |it| it.meta.xattrs.len(),
        XATTRS_TOTAL_MAX,
    )
}

/// One file, folder, link or whiteout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The path within the state.
    pub path: RelPath,
    /// The metadata. Ignored for a hard link, which shares the metadata of its target.
    pub meta: Meta,
    /// The type of the entry, with its content.
    pub kind: Kind,
}

/// Metadata of an entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Meta {
    /// Permission bits with setuid, setgid and sticky: at most `0o7777`.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Last modification, in nanoseconds since 1970.
    pub mtime_ns: i64,
    /// Extended attributes, ascending by name. At most [`XATTRS_MAX`].
    #[serde(deserialize_with = "bounded::<_, _, XATTRS_MAX>")]
    pub xattrs: Vec<Xattr>,
}

/// An extended attribute.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Xattr {
    /// Its full name, 1 to 255 bytes without NUL.
    pub name: Blob,
    /// Its value, at most [`XATTR_BYTES_MAX`].
    pub value: Blob,
}

/// What an entry is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Kind {
    /// A regular file, or a memory image keyed by address.
    File(FileBody),
    /// A folder.
    Folder,
    /// A symbolic link and its text, which is never followed. At most `PATH_BYTES_MAX` bytes.
    Symlink(Blob),
    /// Another name of an earlier file entry of the same manifest.
    HardLink(RelPath),
    /// An overlayfs whiteout (character device 0:0). It hides an entry of the layer below.
    Whiteout,
}

/// A checked manifest with its bytes and its hash. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SealedManifest {
    manifest: Arc<Manifest>,
    bytes: Arc<[u8]>,
    hash: ManifestHash,
}

/// Why bytes or a value are not a manifest.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ManifestError {
    /// The bytes cannot be decoded, have another format, or are too long.
    #[error("manifest {0}")]
    Wire(#[from] WireError),
    /// Decodable, but its numbers contradict each other.
    #[error("manifest refused: {why}")]
    Header {
        /// What is wrong.
        why: &'static str,
    },
    /// An invalid entry, from a hostile or faulty sender. No part of the manifest is used.
    #[error("manifest refused: entry {path} {why}")]
    Entry {
        /// Which entry.
        path: RelPath,
        /// What is wrong with it.
        why: &'static str,
    },
}

impl Manifest {
    /// Checks, encodes and hashes the manifest.
    pub fn seal(self) -> Result<SealedManifest, ManifestError> {
        check::check(&self)?;
        let bytes = wire::encode::<MANIFEST_BYTES_MAX, _>(MAGIC, &self)?;
        let hash = ManifestHash::of(&bytes);
        Ok(SealedManifest { manifest: Arc::new(self), bytes: bytes.into(), hash })
    }

    /// The entry at `path`.
    pub fn entry(&self, path: &RelPath) -> Option<&Entry> {
        let at = self.entries.binary_search_by(|entry| entry.path.cmp(path)).ok()?;
        self.entries.get(at)
    }

    /// The file at `path`, `None` if there is none or it is something else.
    pub fn file(&self, path: &RelPath) -> Option<&FileBody> {
        match &self.entry(path)?.kind {
            Kind::File(body) => Some(body),
            Kind::Folder | Kind::Symlink(_) | Kind::HardLink(_) | Kind::Whiteout => None,
        }
    }

    /// Every file with its entry, in order of path.
    pub fn files(&self) -> impl Iterator<Item = (&Entry, &FileBody)> {
        self.entries.iter().filter_map(|entry| match &entry.kind {
            Kind::File(body) => Some((entry, body)),
            Kind::Folder | Kind::Symlink(_) | Kind::HardLink(_) | Kind::Whiteout => None,
        })
    }

    /// Every chunk that is not a hole, with its length in bytes; repeated as often as it occurs.
    pub fn chunks(&self) -> impl Iterator<Item = (crate::ChunkId, u32)> {
        self.files().flat_map(|(_, body)| body.chunks(self.chunk_bytes)).map(|at| (at.id, at.len))
    }
}

impl SealedManifest {
    /// Decodes and checks bytes from a peer or a disk. Never panics, whatever they are. The limits on
    /// their length, on entries and on extended attributes bound the memory while they are decoded.
    pub fn open(bytes: impl Into<Arc<[u8]>>) -> Result<Self, ManifestError> {
        let bytes = bytes.into();
        let manifest: Manifest = wire::decode::<MANIFEST_BYTES_MAX, _>(MAGIC, &bytes)?;
        check::check(&manifest)?;
        let hash = ManifestHash::of(&bytes);
        Ok(Self { manifest: Arc::new(manifest), bytes, hash })
    }

    /// The encoded manifest.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The hash that identifies the manifest and its state.
    pub fn hash(&self) -> ManifestHash {
        self.hash
    }
}

impl core::ops::Deref for SealedManifest {
    type Target = Manifest;

    fn deref(&self) -> &Manifest {
        &self.manifest
    }
}
