//! The blobs of the images and imports of a service, for a command that saves them or brings them back. All methods block.

use std::fs::File;

use hedgerow_core::service::containers::Containers;
use hedgerow_images::{Blobs, ImageError, Packed};
use hedgerow_network::swarm::Swarm;

use super::{Images, Peers};

/// Why a blob is not stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BlobError {
    #[error("the part {0} is damaged, or the disk does not take it")]
    Damaged(String),
    #[error(transparent)]
    Image(#[from] ImageError),
}

impl Images {
    /// The blobs of one of the images of these containers. None: it is not theirs, or not all of it is here.
    pub(crate) fn blobs_of(&self, containers: &Containers, image: &str) -> Option<Vec<Packed>> {
        containers.containers.iter().find(|it| it.image.digest == image)?;
        self.store().ok()?.parts_of(image)
    }

    /// Opens a blob that these containers name (rule `only-named-parts`). The archive of an import may have to come from
    /// the board that has packed it.
    pub(crate) fn open_blob(
        &self,
        containers: &Containers,
        digest: &str,
        swarm: &Swarm,
    ) -> Option<File> {
        let store = self.store().ok()?;
        if let Some(seed) = containers.seeds.values().find(|seed| seed.digest == digest) {
            let packed = Packed { digest: seed.digest.clone(), bytes: seed.bytes };
            // After an error, the blob is reported as missing below.
            let _ = store.fetch_files(&packed, &Peers(&self.fetcher, swarm, seed.packer));
        } else {
            let images = containers.containers.iter().map(|it| &it.image.digest);
            images.filter_map(|it| store.parts_of(it)).flatten().find(|it| it.digest == digest)?;
        }
        store.blob(digest)
    }

    pub(crate) fn has_blob(&self, digest: &str) -> bool {
        self.postpone_cleanup();
        self.store().is_ok_and(|store| store.blob(digest).is_some())
    }

    /// Stores a blob, if it has this digest, so that all boards can get it from here.
    pub(crate) fn store_blob(
        &self,
        digest: String,
        bytes: u64,
        from: &dyn Blobs,
    ) -> Result<(), BlobError> {
        let packed = Packed { digest, bytes };
        let stored = self.store()?.fetch_files(&packed, from);
        self.postpone_cleanup();
        match stored {
            Err(ImageError::FilesGone) => Err(BlobError::Damaged(packed.digest)),
            stored => Ok(stored?),
        }
    }
}
