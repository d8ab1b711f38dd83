//! The last known content of the keys that this board has used. A file keeps it across restarts.
//!
//! Each save appends the keys that have changed. The file is rewritten when it is twice as large as its content.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_messaging::disk::Disk as _;
use hedgerow_messaging::frames;
use hedgerow_messaging::maps::{self, Key, Versioned};
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::{Mutex, watch};

use crate::agent::Client;
use crate::board::folder_disk::FolderDisk;

/// The pause after each write of the file. It protects an SD card.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Beyond this cost, the keys that were not used for the longest time are dropped.
const BYTES_MAX: usize = 8 << 20;
/// A shorter file is not rewritten.
const REWRITE_BYTES_MIN: u64 = 256 << 10;
const FILE_BYTES_MAX: u64 = 8 * BYTES_MAX as u64;
const FILE: &str = ".maps-cache";
/// The file of release 0.4.0: a hash, and all entries as JSON.
const LEGACY_FILE: &str = ".maps";

type Entries = Vec<(Key, Versioned)>;

#[derive(Debug)]
pub(super) struct Cache {
    /// Locked while it is written.
    file: Arc<Mutex<File>>,
    known: watch::Sender<Known>,
}

#[derive(Debug)]
struct File {
    disk: FolderDisk,
    /// 0: the next save rewrites the file.
    length: u64,
}

#[derive(Debug, Default)]
struct Known {
    /// Each with the count of uses at its last one.
    entries: BTreeMap<Key, (Versioned, u64)>,
    unsaved: BTreeSet<Key>,
    uses: u64,
    bytes: usize,
}

impl Cache {
    pub(super) async fn open(folder: PathBuf, client: Client) -> Arc<Self> {
        let disk = FolderDisk(folder.clone());
        let (stored, length) = spawn_blocking(move || read(&disk)).await.unwrap_or_default();

        let mut known = Known::default();
        for (key, found) in stored {
            let before = known.entries.get(&key).map(|(cached, _)| cached.clone());
            known.put(key, found, before);
        }
        known.unsaved.clear();
        let file = Arc::new(Mutex::new(File { disk: FolderDisk(folder), length }));
        let cache = Arc::new(Self { file, known: watch::Sender::new(known) });

        let this = cache.clone();
        let mut changes = cache.known.subscribe();
        client.spawn(async move {
            while changes.changed().await.is_ok() {
                this.save().await;
                tokio::time::sleep(SAVE_INTERVAL).await;
            }
        });
        cache
    }

    pub(super) fn get(&self, key: &Key) -> Option<Versioned> {
        self.known.borrow().entries.get(key).map(|(cached, _)| cached.clone())
    }

    /// `before` is what the cache had when the request left.
    pub(super) fn put(&self, key: Key, found: Versioned, before: Option<Versioned>) {
        self.known.send_if_modified(|known| known.put(key, found, before));
    }

    pub(super) async fn save(&self) {
        let mut file = self.file.clone().lock_owned().await;
        let mut entries = Entries::new();
        self.known.send_if_modified(|known| {
            if file.length > REWRITE_BYTES_MIN.max(2 * known.bytes as u64) {
                file.length = 0;
            }
            entries = known.take_unsaved(file.length == 0);
            false
        });

        if let Ok(Err(error)) = spawn_blocking(move || file.append(&entries)).await {
            tracing::warn!(%error, "cannot save the last known values of the maps: check the disk");
        }
    }
}

impl Known {
    /// Returns whether the content has changed.
    fn put(&mut self, key: Key, found: Versioned, before: Option<Versioned>) -> bool {
        // Answers can overtake each other.
        if let Some((cached, _)) = self.entries.get(&key) {
            let came_meanwhile = before.as_ref() != Some(cached);
            if came_meanwhile && cached.version > found.version {
                return false;
            }
        }

        let old = self.entries.remove(&key).map(|(old, _)| old);
        let is_changed = old.as_ref() != Some(&found);
        self.bytes = self.bytes + cost(&key, &found) - old.map_or(0, |old| cost(&key, &old));
        self.uses += 1;
        self.unsaved.extend(is_changed.then(|| key.clone()));
        self.entries.insert(key, (found, self.uses));

        if self.bytes > BYTES_MAX {
            self.evict_older_half();
        }
        is_changed
    }

    fn take_unsaved(&mut self, takes_all: bool) -> Entries {
        let unsaved = std::mem::take(&mut self.unsaved);
        let taken = self.entries.iter().filter(|(key, _)| takes_all || unsaved.contains(*key));
        taken.map(|(key, (cached, _))| (key.clone(), cached.clone())).collect()
    }

    fn evict_older_half(&mut self) {
        let mut uses = Vec::from_iter(self.entries.values().map(|(_, last_use)| *last_use));
        uses.sort_unstable();
        self.entries.retain(|_, (_, last_use)| *last_use > uses[uses.len() / 2]);
        self.unsaved.retain(|key| self.entries.contains_key(key));
        self.bytes = self.entries.iter().map(|(key, (cached, _))| cost(key, cached)).sum();
    }
}

impl File {
    fn append(&mut self, entries: &Entries) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }

        // After an error, the file lacks these entries, so the next save rewrites it.
        let offset = std::mem::take(&mut self.length);
        let frame = frames::encode(offset, entries);
        if offset == 0 {
            self.disk.replace(FILE, &frame)?;
            let _ = self.disk.remove(LEGACY_FILE);
        } else {
            self.disk.write_at(FILE, offset, &frame)?;
            self.disk.sync(FILE)?;
        }
        self.length = offset + frame.len() as u64;
        Ok(())
    }
}

fn cost(key: &Key, found: &Versioned) -> usize {
    maps::cost(key, found.json.as_deref())
}

/// The entries before the first damage, oldest first, and their length in the file.
fn read(disk: &FolderDisk) -> (Entries, u64) {
    // A file of the earlier release is the newer one, because each rewrite removes it.
    if let Some(entries) = read_legacy(disk) {
        return (entries, 0);
    }

    let bytes = disk.read(FILE, FILE_BYTES_MAX).unwrap_or_default();
    let (mut all, mut offset) = (Entries::new(), 0);
    while let Some((entries, end)) = frames::decode::<Entries>(&bytes, offset) {
        all.extend(entries);
        offset = end;
    }
    (all, offset as u64)
}

fn read_legacy(disk: &FolderDisk) -> Option<Entries> {
    let bytes = disk.read(LEGACY_FILE, FILE_BYTES_MAX).ok()?;
    let (hash, json) = bytes.split_first_chunk::<32>()?;
    serde_json::from_slice(json).ok().filter(|_| blake3::hash(json) == *hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_release_0_4_is_read_and_later_saves_only_append() {
        let folder = hedgerow_testkit::temp_dir();
        let mut file = File { disk: FolderDisk(folder.path().to_owned()), length: 0 };
        let json = br#"[[["m","a"],{"version":7,"json":"1"}]]"#;
        file.disk
            .replace(LEGACY_FILE, &[blake3::hash(json).as_bytes(), &json[..]].concat())
            .unwrap();

        let (mut entries, _) = read(&file.disk);
        assert_eq!(entries[0].1.version, 7);
        file.append(&entries).unwrap();
        let first = file.disk.read(FILE, FILE_BYTES_MAX).unwrap();

        entries.push((("m".into(), "b".into()), Versioned::default()));
        file.append(&entries[1..].to_vec()).unwrap();
        assert!(file.disk.read(FILE, FILE_BYTES_MAX).unwrap().starts_with(&first));
        assert_eq!(read(&file.disk), (entries, file.length));
    }
}
