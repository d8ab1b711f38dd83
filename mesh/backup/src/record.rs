//! What the file of a backup says.

use serde::{Deserialize, Serialize};

use crate::key::BlobId;

/// One backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backup {
    /// The name of its file.
    #[serde(skip)]
    pub id: String,
    /// One more than the highest number before it. This orders backups, because a clock may be wrong.
    pub number: u64,
    /// When the backup began, unix seconds.
    pub time: u64,
    /// The id of the mesh.
    pub mesh: String,
    /// Whether it names every service that the mesh had.
    pub is_whole_mesh: bool,
    /// Why it may lack services that it should name.
    pub doubt: Option<String>,
    /// Its services, also those that could not be read.
    pub services: Vec<Service>,
    /// The keys of the mesh.
    pub keys: Option<Item>,
}

/// A service in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Service {
    /// Its name.
    pub name: String,
    /// Why items are lacking.
    pub failure: Option<String>,
    /// Why its data may be older than the backup. It can be restored anyway.
    pub doubt: Option<String>,
    /// Whether its images are among the items.
    pub has_images: bool,
    /// What was read.
    pub items: Vec<Item>,
}

/// Some bytes, and the chunks that belong to them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Item {
    /// A name that the caller chooses.
    pub name: String,
    /// The pack set with its blobs.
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

/// Stands for the keys where services are named. No service has this name.
pub(crate) const KEYS: &str = "(keys)";

impl Backup {
    /// The beginning of its id.
    pub fn short_id(&self) -> &str {
        short(&self.id)
    }

    /// Whether it surely has the present data of every service.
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

    /// Whether it surely has the present data.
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
