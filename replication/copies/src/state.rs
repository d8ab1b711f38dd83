//! A stored state of either kind.

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::SealedManifest;
use hedgerow_replication::manifest::{ManifestHash, Meta};
use hedgerow_volume::state::{ROOT, View as _};
use hedgerow_volume::tree::Root;

use super::capture::state_bytes;
use super::emptied::StateSize;
use super::store_worker::{STATES, StoreWorker, StoreWorkerError, ckpt, to_checkpoint_id};

/// A complete state on this board.
#[derive(Clone, Debug)]
pub enum State {
    /// A manifest lists it, and the store has its chunks.
    Listed(SealedManifest),
    /// It is a kept root of the [volume](super::in_place).
    InPlace { id: CheckpointId, root: Root },
}

impl State {
    pub fn id(&self) -> CheckpointId {
        match self {
            Self::Listed(manifest) => to_checkpoint_id(manifest.ckpt),
            Self::InPlace { id, .. } => *id,
        }
    }

    /// The hash of a root does not cover its id.
    pub fn hash(&self) -> ManifestHash {
        match self {
            Self::Listed(manifest) => manifest.hash(),
            Self::InPlace { root, .. } => ManifestHash(root.hash()),
        }
    }

    /// Bytes of all files, holes included. 0 if the index cannot be read.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Listed(manifest) => state_bytes(manifest),
            Self::InPlace { root, .. } => root.totals().map_or(0, |it| it.bytes),
        }
    }

    /// Whether it is known to have no entries.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Listed(manifest) => manifest.entries.is_empty(),
            Self::InPlace { root, .. } => root.totals().is_ok_and(|it| it.entries == 0),
        }
    }

    /// The metadata of the state folder itself.
    pub fn root_meta(&self) -> Result<Meta, StoreWorkerError> {
        match self {
            Self::Listed(manifest) => Ok(manifest.root.clone()),
            Self::InPlace { root, .. } => Ok(root.meta(ROOT)?),
        }
    }

    pub fn size(&self) -> Result<StateSize, StoreWorkerError> {
        match self {
            Self::Listed(manifest) => Ok(StateSize::of(manifest)),
            Self::InPlace { root, .. } => Ok(StateSize::of_root(root)?),
        }
    }
}

impl StoreWorker {
    /// A stored state. The error for an unknown one [is a loss](StoreWorkerError::is_loss).
    pub fn state(&mut self, id: CheckpointId) -> Result<State, StoreWorkerError> {
        match self.kept_root(id)? {
            Some(root) => Ok(State::InPlace { id, root }),
            None => Ok(State::Listed(self.store()?.manifest(STATES, ckpt(id))?)),
        }
    }
}
