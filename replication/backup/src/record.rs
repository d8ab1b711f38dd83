//! The record of a backup: its services and their items.

use serde::{Deserialize, Serialize};

use crate::key::BlobId;

/// One backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backup {
    /// The file name of the record.
    #[serde(skip)]
    pub id: String,
    /// One more than the highest earlier number. Backups are ordered by this number, because a clock may be wrong.
    pub number: u64,
    /// When the backup began, unix seconds.
    pub time: u64,
    /// The id of the mesh.
    pub mesh: String,
    /// Whether the backup lists every service that the mesh had.
    pub is_whole_mesh: bool,
    /// A warning: why the list of services may be incomplete.
    pub doubt: Option<String>,
    /// The services, including those that could not be read.
    pub services: Vec<Service>,
    /// The keys of the mesh.
    pub keys: Option<Item>,
}

/// A service in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Service {
    /// The name of the service.
    pub name: String,
    /// Why items are missing.
    pub failure: Option<String>,
    /// A warning: why the data may be older than the backup. The service can still be restored.
    pub doubt: Option<String>,
    /// Whether the items include the container images.
    pub has_images: bool,
    /// Whether an image that no registry has could not be saved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_local_image: bool,
    /// The stored data.
    pub items: Vec<Item>,
}

/// One stored object: its content, such as a manifest, and the chunks that the content refers to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Item {
    /// A name that the caller chooses.
    pub name: String,
    /// The name of the pack set that has the blobs of the item.
    pub shelf: String,
    /// The size of its content.
    pub bytes: u64,
    /// The size of its chunks.
    pub chunk_bytes: u64,
    /// The list of the pieces of its content.
    pub(crate) content: BlobId,
    /// The list of its chunks.
    pub(crate) chunks: Option<BlobId>,
}

/// The placeholder for the keys in a list of service names. No service has this name.
pub(crate) const KEYS: &str = "(keys)";

impl Backup {
    /// The first 8 digits of the id.
    pub fn short_id(&self) -> &str {
        short(&self.id)
    }

    /// Whether the backup is known to have the up-to-date data of every service.
    pub fn is_complete(&self) -> bool {
        self.doubt.is_none() && self.services.iter().all(Service::is_complete)
    }

    /// Every item, with the name of its service.
    pub fn items(&self) -> impl Iterator<Item = (&str, &Item)> {
        let of_services =
            self.services.iter().flat_map(|it| it.items.iter().map(|item| (&*it.name, item)));
        of_services.chain(self.keys.iter().map(|item| (KEYS, item)))
    }
}

impl Service {
    /// A service without items.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Whether the backup is known to have the up-to-date data of this service.
    pub fn is_complete(&self) -> bool {
        self.failure.is_none() && self.doubt.is_none()
    }

    /// The item of this name.
    pub fn item(&self, name: &str) -> Option<&Item> {
        self.items.iter().find(|it| it.name == name)
    }
}

impl Item {
    pub(crate) fn lists(&self) -> impl Iterator<Item = BlobId> {
        [self.content].into_iter().chain(self.chunks)
    }
}

pub(crate) fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}
