//! The items of a service in a backup, and how they are read.
//!
//! | item | pack set | content |
//! |---|---|---|
//! | `service` | `service NAME` | a [`Description`] as JSON |
//! | `state N` | `state INSTANCE` | the manifest of instance N, with its chunks |
//! | `part DIGEST` | `parts` | a blob of an image, or the archive of an import |
//! | `keys` | `keys` | the names of the key files and their bytes, as JSON |

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::{fmt, io};

use hedgerow::orders::{Part, Revision};
use hedgerow_backup::{Item, PackSet, Repository, Service};
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::manifest::MANIFEST_BYTES_MAX;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, SealedManifest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::base::exit::{Exit, Failure, Outcome};

pub(super) const DESCRIPTION: &str = "service";
pub(super) const STATE: &str = "state ";
pub(super) const PART: &str = "part ";
pub(super) const PARTS: &str = "parts";
pub(super) const KEYS: &str = "keys";
/// The files of a data folder that `--keys` saves.
pub(super) const KEY_FILES: [&str; 3] = ["root.key", "operator.key", "operator.credential"];
const JSON_BYTES_MAX: usize = 128 << 20;

/// The bytes of the key files by their names.
pub(super) type Keys = BTreeMap<String, Vec<u8>>;

/// Everything about a service but its data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    /// The revision that runs.
    pub(crate) present: Revision,
    /// The others, oldest first.
    pub(crate) others: Vec<Revision>,
    /// The number of instances.
    pub(super) count: u16,
    /// The instances that are stopped.
    pub(super) stopped: Vec<u16>,
    /// Whether it is a job that has never run.
    #[serde(default)]
    pub(super) awaits_first_run: bool,
    /// Why `present` was not to be trusted at the time of the backup.
    #[serde(default)]
    pub(super) distrust: Option<Distrust>,
    /// For `present`, and then for each of `others`: the revocations that would invalidate its signer.
    #[serde(default)]
    pub(super) ended_by: Vec<Vec<String>>,
}

/// Why a restore does not sign a revision without `--trust` (rule `revisions-are-signed`).
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Distrust {
    Unsigned,
    Revoked,
}

/// The chunks of a state in a repository.
pub(crate) struct Chunks(Mutex<PackSet>);

impl Description {
    pub(crate) fn read(repository: &Repository, service: &Service) -> Outcome<Self> {
        let lacking = || unreadable(format!("the backup has no files of {}", service.name));
        json(repository, service.item(DESCRIPTION).ok_or_else(lacking)?)
    }

    /// Applies the revocations of a mesh, which may be newer than the backup. Drops each of `others` whose signer is
    /// revoked.
    pub(super) fn apply_revocations(mut self, revocations: &[String]) -> Self {
        let ended_by = std::mem::take(&mut self.ended_by);
        let mut revoked = ended_by.iter().map(|all| all.iter().any(|it| revocations.contains(it)));
        if revoked.next() == Some(true) {
            self.distrust = Some(Distrust::Revoked);
        }
        self.others.retain(|_| revoked.next() != Some(true));
        self
    }
}

impl fmt::Display for Distrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unsigned => "no operator has signed its settings",
            Self::Revoked => "a revoked operator has ordered it",
        })
    }
}

impl ChunkSource for Chunks {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        let read = self.0.lock().unwrap_or_else(PoisonError::into_inner).chunk(&id.0);
        let path = "the backup".to_owned();
        read.map_err(|error| StoreError::Io {
            doing: "read",
            path,
            source: io::Error::other(error),
        })
    }
}

/// The states of a service, with the numbers of their instances.
pub(crate) fn states(service: &Service) -> impl Iterator<Item = (u16, &Item)> {
    service.items.iter().filter_map(|it| Some((it.name.strip_prefix(STATE)?.parse().ok()?, it)))
}

/// The blobs of the images and imports of a service.
pub(super) fn parts(service: &Service) -> impl Iterator<Item = (Part, &Item)> {
    let part = |it: &Item| Some(Part::new(it.name.strip_prefix(PART)?.to_owned(), it.bytes));
    service.items.iter().filter_map(move |it| Some((part(it)?, it)))
}

pub(crate) fn state(repository: &Repository, item: &Item) -> Outcome<(SealedManifest, Chunks)> {
    let mut packs = repository.pack_set(&item.shelf)?;
    let manifest = SealedManifest::open(packs.content(item, MANIFEST_BYTES_MAX)?);
    let manifest = manifest.map_err(|error| unknown_format(item, &error))?;
    Ok((manifest, Chunks(Mutex::new(packs))))
}

pub(super) fn json<T: DeserializeOwned>(repository: &Repository, item: &Item) -> Outcome<T> {
    let bytes = Zeroizing::new(repository.pack_set(&item.shelf)?.content(item, JSON_BYTES_MAX)?);
    // Only the column is reported, because the full error may quote a secret.
    serde_json::from_slice(&bytes)
        .map_err(|error| unknown_format(item, &format!("column {}", error.column())))
}

/// The size of the data of a service.
pub(crate) fn bytes_of<'a>(items: impl IntoIterator<Item = &'a Item>) -> u64 {
    items.into_iter().map(|it| it.bytes + it.chunk_bytes).sum()
}

/// The name of an instance.
pub(super) fn instance(service: &str, ordinal: u16) -> String {
    if ordinal == 0 { service.to_owned() } else { format!("{service}.{ordinal}") }
}

/// The bytes are intact but cannot be parsed, so another release has written them.
fn unknown_format(item: &Item, why: &dyn fmt::Display) -> Failure {
    unreadable(format!(
        "this release cannot read `{}` of the backup ({why}). Update hedgerow",
        item.shelf
    ))
}

fn unreadable(message: String) -> Failure {
    Failure::new(Exit::Failed, "backup-unreadable", message)
}
