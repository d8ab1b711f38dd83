//! The items of a service in a backup, and how they are read.
//!
//! | item | pack set | content |
//! |---|---|---|
//! | `service` | `service NAME` | a [`Description`] as JSON |
//! | `state N` | `state INSTANCE` | the manifest of instance N, with its chunks; or [`IN_PARTS`] |
//! | `state N part K` | `state INSTANCE` | a [part](hedgerow_volume::parts) of a large state, with its chunks |
//! | `hints of state N` | `hints of state INSTANCE` | a [`Hint`] for each part of a large state, as JSON |
//! | `part DIGEST` | `parts` | a blob of an image, or the archive of an import |
//! | `keys` | `keys` | the names of the key files and their bytes, as JSON |

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::{fmt, io};

use hedgerow::orders::{InitialState, Part, Revision};
use hedgerow_backup::{Draft, Item, PackSet, PackSetWriter, Repository, Service};
use hedgerow_replication::ChunkId;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::store::StoreError;
use hedgerow_volume::parts::{PART_BYTES_MAX, Part as StatePart, Source};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::states::selection::Seekable;

pub(super) const DESCRIPTION: &str = "service";
pub(super) const STATE: &str = "state ";
/// Stands for a state in parts. An older release refuses it as a manifest, but keeps and checks the items of the parts.
const IN_PARTS: &[u8] = b"in parts";
pub(super) const HINTS: &str = "hints of ";
/// A smaller state in one part gets no hints: its index is short.
const HINTED_BYTES_MIN: u64 = 16 << 20;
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

/// A state of any size in a repository.
pub(crate) struct SavedState {
    first: Option<StatePart>,
    parts: Vec<Item>,
    /// The index of the part that was read last.
    current: usize,
    hints: Vec<Hint>,
    chunks: Chunks,
}

/// The items of a state that is being saved.
#[derive(Default)]
pub(super) struct StateWriter {
    items: Vec<Item>,
    hints: Vec<Hint>,
}

/// Where one part of a state is. A wrong or missing hint costs only traffic.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Hint {
    first_path: Vec<u8>,
    manifest_packs: Vec<String>,
    chunk_packs: Vec<String>,
}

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
            Self::Revoked => "a revoked operator has deployed it",
        })
    }
}

impl Chunks {
    fn packs(&mut self) -> &mut PackSet {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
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

impl SavedState {
    /// Reads the first part. `item` is one of the [`states`] of the service.
    pub(crate) fn open(repository: &Repository, service: &Service, item: &Item) -> Outcome<Self> {
        Self::new(repository.pack_set(&item.shelf)?, service, item, Vec::new())
    }

    /// As [`Self::open`], for a reader of single files.
    pub(super) fn open_with_hints(
        repository: &Repository,
        service: &Service,
        item: &Item,
    ) -> Outcome<Self> {
        let hints = service.item(&format!("{HINTS}{}", item.name));
        let hints = hints.and_then(|it| json(repository, it).ok()).unwrap_or_default();
        Self::new(repository.lazy_pack_set(&item.shelf)?, service, item, hints)
    }

    fn new(packs: PackSet, service: &Service, item: &Item, hints: Vec<Hint>) -> Outcome<Self> {
        let parts = (0..).map_while(|index| service.item(&part_name(&item.name, index)).cloned());
        let mut parts = Vec::from_iter(parts);
        if parts.is_empty() {
            parts.push(item.clone());
        }
        let chunks = Chunks(Mutex::new(packs));
        let mut state = Self { first: None, parts, current: 0, hints, chunks };
        let first = StatePart::decode(&state.content(0)?);
        let first = first.map_err(|error| unknown_format(item, &error))?;
        state.announce_all(&first);
        state.first = Some(first);
        Ok(state)
    }

    fn content(&mut self, index: usize) -> Result<Vec<u8>, hedgerow_backup::Error> {
        let (item, packs) = (&self.parts[index], self.chunks.packs());
        if let Some(hint) = self.hints.get(index) {
            packs.hint(&hint.manifest_packs, item.bytes);
        }
        packs.content(item, PART_BYTES_MAX)
    }

    fn part(&mut self, index: usize) -> io::Result<StatePart> {
        if index >= self.parts.len() {
            let why = "the backup lacks a part of the snapshot: choose another one";
            return Err(io::Error::other(why));
        }
        let part = StatePart::decode(&self.content(index).map_err(io::Error::other)?)?;
        self.announce_all(&part);
        Ok(part)
    }

    /// An upload announces nothing, but its board asks for chunks in the order of the manifest.
    fn announce_all(&mut self, part: &StatePart) {
        self.chunks.packs().announce(part.manifest.chunks().map(|(id, _)| id.0));
    }
}

impl Source for SavedState {
    fn next_part(&mut self) -> io::Result<StatePart> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        self.current += 1;
        self.part(self.current)
    }

    fn announce(&mut self, chunks: &mut dyn Iterator<Item = (ChunkId, u32)>) {
        let (packs, chunks) = (self.chunks.packs(), Vec::from_iter(chunks));
        packs.announce(chunks.iter().map(|(id, _)| id.0));
        if let Some(hint) = self.hints.get(self.current) {
            packs.hint(&hint.chunk_packs, chunks.iter().map(|it| u64::from(it.1)).sum());
        }
    }
}

impl Seekable for SavedState {
    fn source(&mut self) -> &mut dyn Source {
        self
    }

    fn seek(&mut self, path: &[u8]) -> io::Result<Option<StatePart>> {
        let index = self.hints.partition_point(|it| *it.first_path < *path).saturating_sub(1);
        if !(self.current + 2..self.parts.len()).contains(&index) {
            return Ok(None);
        }
        // The part itself proves that all skipped entries precede the path.
        let part = self.part(index)?;
        if first_path(&part) >= path {
            return Ok(None);
        }
        self.current = index;
        Ok(Some(part))
    }
}

impl ChunkSource for SavedState {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.chunks.read_chunk(id)
    }
}

impl StateWriter {
    /// Stores the next part of the state whose item has this name. Its chunks must be stored.
    pub(super) fn add(
        &mut self,
        packs: &mut PackSetWriter<'_>,
        state: &str,
        part: &StatePart,
    ) -> Result<(), hedgerow_backup::Error> {
        let name = if part.is_whole() { state.to_owned() } else { part_name(state, part.index) };
        // A reader of the manifest alone does not need the packs of the new chunks.
        packs.take_used_packs();
        let mut item = packs.item(&name, &part.encode())?;
        let manifest_packs = packs.take_used_packs();
        packs.attach(&mut item, part.manifest.chunks().map(|(id, bytes)| (id.0, bytes)))?;
        let (first_path, chunk_packs) = (first_path(part).to_vec(), packs.take_used_packs());
        self.hints.push(Hint { first_path, manifest_packs, chunk_packs });
        self.items.push(item);
        if part.is_last && !part.is_whole() {
            self.items.push(packs.item(state, IN_PARTS)?);
        }
        Ok(())
    }

    /// Stores the hints in a pack set of their own, whose index is short. Returns all items, and the bytes written.
    pub(super) fn finish(self, draft: &Draft) -> Result<(Vec<Item>, u64), hedgerow_backup::Error> {
        let Self { mut items, hints } = self;
        let is_large = hints.len() > 1 || bytes_of(&items) >= HINTED_BYTES_MIN;
        let Some(state) = items.last().filter(|_| is_large) else { return Ok((items, 0)) };
        let mut packs = draft.pack_set(&format!("{HINTS}{}", state.shelf))?;
        let json = serde_json::to_vec(&hints).expect("all keys are texts");
        items.push(packs.item(&format!("{HINTS}{}", state.name), &json)?);
        Ok((items, packs.finish()?))
    }
}

fn first_path(part: &StatePart) -> &[u8] {
    part.pieces().next().map_or(&[], |it| it.entry.path.as_bytes())
}

fn part_name(state: &str, index: u64) -> String {
    format!("{state} {PART}{index}")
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

/// One of the [`states`] of a service, for a restore.
pub(crate) fn state(
    repository: &Repository,
    service: &Service,
    (ordinal, item): (u16, &Item),
) -> Outcome<InitialState> {
    let (repository, service, item) = (repository.clone(), service.clone(), item.clone());
    let open = move || {
        SavedState::open(&repository, &service, &item).map_err(|it| io::Error::other(it.message))
    };
    InitialState::in_parts(ordinal, open).map_err(|it| unreadable(it.to_string()))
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hedgerow_backup::{Backup, Keep};
    use hedgerow_replication::vfs::MemVfs;
    use hedgerow_replication::{CkptId, SealedManifest};
    use hedgerow_volume::parts::{Parts, for_each};
    use hedgerow_volume::state::{empty, random::Edits};
    use hedgerow_volume::tree::Trees;

    use super::*;

    #[test]
    fn parts_outlive_a_prune_are_stored_once_and_are_never_taken_for_a_whole_state() {
        let (folder, mut edits) = (hedgerow_testkit::temp_dir(), Edits::new(1));
        let repository = Repository::create(folder.path(), "a passphrase").unwrap();
        let trees = Trees::open(Arc::new(MemVfs::new(0))).unwrap();
        let root = edits.edit(&trees, &empty(&trees).unwrap(), 40).unwrap();
        let [first, mut second] = [1, 2].map(|seq| {
            let (draft, mut service) = (repository.begin().unwrap(), Service::new("db"));
            let mut packs = draft.pack_set("state db").unwrap();
            let mut parts =
                Parts::new(&root, CkptId { epoch: 1, seq }, b"").unwrap().with_memory(1);
            let mut writer = StateWriter::default();
            while let Ok((part, slots)) = parts.next_part() {
                slots.keys().for_each(|id| packs.put_chunk(&edits.chunks[id]).unwrap());
                writer.add(&mut packs, "state 0", &part).unwrap();
            }
            service.items = writer.items;
            packs.finish().unwrap();
            let mut backup = Backup::default();
            backup.services.push(service);
            draft.commit(&mut backup).unwrap();
            backup
        });
        let service = &mut second.services[0];
        assert_eq!(first.services[0].items[1..], service.items[1..]);
        repository.prune(Keep::default(), &[first.id]).unwrap();

        let read = |service: &Service| {
            let (_, item) = states(service).next().unwrap();
            let content = repository.pack_set(&item.shelf).unwrap().content(item, 100).unwrap();
            assert!(SealedManifest::open(content).is_err());
            for_each(&mut SavedState::open(&repository, service, item).unwrap(), |part, chunks| {
                assert!(part.manifest.chunks().all(|(id, _)| chunks.read_chunk(&id).is_ok()));
                Ok(())
            })
        };
        read(service).unwrap();
        service.items.remove(1);
        read(service).unwrap_err();
    }
}
