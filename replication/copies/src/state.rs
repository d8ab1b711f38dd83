//! A stored state of either kind.

pub mod limit;

use std::time::{SystemTime, UNIX_EPOCH};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::manifest::{ManifestHash, Meta};
use hedgerow_replication::{CkptId, SealedManifest};
use hedgerow_volume::parts::{Parts, Slots};
use hedgerow_volume::state::{Kind, ROOT, View as _};
use hedgerow_volume::tree::Root;
use serde::{Deserialize, Serialize};

use crate::disk::Space;
use crate::error::StorageError;
use crate::state::limit::Limit;

/// A complete state on this board.
#[derive(Clone, Debug)]
pub enum State {
    /// A manifest lists it, and the store has its chunks.
    Listed(SealedManifest),
    /// It is a kept root of the [volume](crate::in_place).
    InPlace { id: CheckpointId, root: Root },
}

impl State {
    pub(crate) fn id(&self) -> CheckpointId {
        match self {
            Self::Listed(manifest) => to_checkpoint_id(manifest.ckpt),
            Self::InPlace { id, .. } => *id,
        }
    }

    /// The hash of a root does not cover its id.
    pub(crate) fn hash(&self) -> ManifestHash {
        match self {
            Self::Listed(manifest) => manifest.hash(),
            Self::InPlace { root, .. } => ManifestHash(root.hash()),
        }
    }

    /// Bytes of all files, holes included. 0 if the index cannot be read.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Listed(manifest) => state_bytes(manifest),
            Self::InPlace { root, .. } => root.totals().map_or(0, |it| it.bytes),
        }
    }

    /// Whether it is known to have no entries.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Listed(manifest) => manifest.entries.is_empty(),
            Self::InPlace { root, .. } => root.totals().is_ok_and(|it| it.entries == 0),
        }
    }

    /// The state as one manifest, which is equal on all boards, and where a volume has its chunks. None: it is too large.
    pub(crate) fn to_manifest(&self) -> Result<Option<(SealedManifest, Slots)>, StorageError> {
        match self {
            Self::Listed(manifest) => Ok(Some((manifest.clone(), Slots::new()))),
            Self::InPlace { id, root } => Ok(Parts::new(root, ckpt(*id), b"")?.into_manifest()?),
        }
    }

    /// The metadata of the state folder itself.
    pub(crate) fn root_meta(&self) -> Result<Meta, StorageError> {
        match self {
            Self::Listed(manifest) => Ok(manifest.root.clone()),
            Self::InPlace { root, .. } => Ok(root.meta(ROOT)?),
        }
    }

    pub(crate) fn size(&self) -> Result<StateSize, StorageError> {
        match self {
            Self::Listed(manifest) => Ok(StateSize::of(manifest)),
            Self::InPlace { root, .. } => Ok(StateSize::of_root(root)?),
        }
    }
}

/// In a root with more entries, folders and links count as files. So no capture reads a large index.
const COUNTED_ENTRIES_MAX: u64 = 1024;

/// The size of a state, in files and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StateSize {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    #[serde(skip)]
    pub(crate) space: Space,
    #[serde(skip)]
    pub(crate) near_limit: Option<Limit>,
}

impl StateSize {
    pub(crate) fn of(state: &SealedManifest) -> Self {
        Self {
            files: state.files().count() as u64,
            bytes: state.files().map(|(_, body)| body.size).sum(),
            space: Space::of(state),
            near_limit: limit::near(state),
        }
    }

    pub(crate) fn of_root(state: &Root) -> hedgerow_volume::Result<Self> {
        let totals = state.totals()?;
        let (mut files, mut last) = (totals.entries, ROOT);
        if totals.entries <= COUNTED_ENTRIES_MAX {
            files = 0;
            while let Some((number, node)) = state.next_node(last + 1)? {
                (files, last) = (files + u64::from(node.kind == Kind::File), number);
            }
        }
        let (space, near_limit) = (Space::of_totals(&totals), limit::near_in_place(&totals));
        Ok(Self { files, bytes: totals.bytes, space, near_limit })
    }
}

/// Bytes of all files of a state, holes included.
pub(crate) fn state_bytes(manifest: &SealedManifest) -> u64 {
    manifest.files().map(|(_, body)| body.size).sum()
}

pub(crate) fn page_bytes() -> u32 {
    u32::try_from(rustix::param::page_size()).unwrap_or(4096)
}

/// The clock that file times come from.
pub(crate) fn wall_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

/// Converts the node's id of a state to the store's id.
pub fn ckpt(id: CheckpointId) -> CkptId {
    CkptId { epoch: id.epoch.0, seq: id.seq }
}

/// Converts the store's id of a state to the node's id.
pub fn to_checkpoint_id(ckpt: CkptId) -> CheckpointId {
    CheckpointId { epoch: Epoch(ckpt.epoch), seq: ckpt.seq }
}

/// Reads a name such as `3.17`.
pub fn parse_state(name: &str) -> Option<CheckpointId> {
    let (epoch, seq) = name.split_once('.')?;
    Some(CheckpointId { epoch: Epoch(epoch.parse().ok()?), seq: seq.parse().ok()? })
}
