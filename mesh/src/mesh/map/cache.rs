//! The last known content of the keys that this board has used. One file keeps it across restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use hedgerow_sys::files::write_durably;
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::{Mutex, watch};

use crate::agent::Client;
use crate::agent::maps::{BYTES_MAX, ENTRY_BYTES, Key, Versioned};

/// The pause after each write of the file. It protects an SD card.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Cache {
    /// Locked while the file is written.
    path: Mutex<PathBuf>,
    known: watch::Sender<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// Each with the count of uses at its last one.
    entries: BTreeMap<Key, (Versioned, u64)>,
    uses: u64,
    bytes: usize,
}

impl Cache {
    pub(super) async fn open(path: PathBuf, client: Client) -> Arc<Self> {
        let cache = Arc::new(Self { path: path.clone().into(), known: watch::Sender::default() });
        let stored = spawn_blocking(move || read(&path)).await.ok().flatten();
        stored.into_iter().flatten().for_each(|(key, found)| cache.put(key, found, None));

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
        let locked = self.path.lock().await;
        let entries = self.known.borrow().to_vec();
        let path = locked.clone();
        if let Ok(Err(error)) = spawn_blocking(move || write(&path, &entries)).await {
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
        self.entries.insert(key, (found, self.uses));

        if self.bytes > BYTES_MAX {
            self.evict_older_half();
        }
        is_changed
    }

    fn to_vec(&self) -> Vec<(Key, Versioned)> {
        self.entries.iter().map(|(key, (cached, _))| (key.clone(), cached.clone())).collect()
    }

    fn evict_older_half(&mut self) {
        let mut uses = Vec::from_iter(self.entries.values().map(|(_, last_use)| *last_use));
        uses.sort_unstable();
        self.entries.retain(|_, (_, last_use)| *last_use > uses[uses.len() / 2]);
        self.bytes = self.entries.iter().map(|(key, (cached, _))| cost(key, cached)).sum();
    }
}

fn cost((map, key): &Key, found: &Versioned) -> usize {
    ENTRY_BYTES + map.len() + key.len() + found.json.as_ref().map_or(0, String::len)
}

/// The file has a hash and JSON. A damaged one counts as empty.
fn read(path: &Path) -> Option<Vec<(Key, Versioned)>> {
    let bytes = fs::read(path).ok()?;
    let (hash, json) = bytes.split_first_chunk::<32>()?;
    serde_json::from_slice(json).ok().filter(|_| blake3::hash(json) == *hash)
}

fn write(path: &Path, entries: &[(Key, Versioned)]) -> io::Result<()> {
    let json = serde_json::to_vec(entries)?;
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    write_durably(path, &[blake3::hash(&json).as_bytes(), &json[..]].concat())
}
