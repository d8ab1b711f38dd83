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
        let (this, mut changes) = (cache.clone(), cache.known.subscribe());
        let save_changes = async move {
            while changes.changed().await.is_ok() {
                this.save().await;
                tokio::time::sleep(SAVE_INTERVAL).await;
            }
        };
        client.spawn(save_changes);
        cache
    }

    pub(super) fn get(&self, key: &Key) -> Option<Versioned> {
        Some(self.known.borrow().entries.get(key)?.0.clone())
    }

    /// `before` is what the cache had when the request left.
    pub(super) fn put(&self, key: Key, found: Versioned, before: Option<Versioned>) {
        self.known.send_if_modified(|known| {
            // Answers can overtake each other.
            let is_newer =
                |it: &Versioned| before.as_ref() != Some(it) && it.version > found.version;
            if known.entries.get(&key).is_some_and(|it| is_newer(&it.0)) {
                return false;
            }
            let old = known.entries.remove(&key).map(|it| it.0);
            known.bytes =
                known.bytes + cost(&key, &found) - old.as_ref().map_or(0, |it| cost(&key, it));
            known.uses += 1;
            let is_changed = old.as_ref() != Some(&found);
            known.entries.insert(key, (found, known.uses));
            if known.bytes > BYTES_MAX {
                known.evict_older_half();
            }
            is_changed
        });
    }

    pub(super) async fn save(&self) {
        let locked = self.path.lock().await;
        let entries = Vec::from_iter(
            self.known.borrow().entries.iter().map(|(key, it)| (key.clone(), it.0.clone())),
        );
        let path = locked.clone();
        if let Ok(Err(error)) = spawn_blocking(move || write(&path, &entries)).await {
            tracing::warn!(%error, "cannot save the last known values of the maps: check the disk");
        }
    }
}

impl Known {
    fn evict_older_half(&mut self) {
        let mut uses = Vec::from_iter(self.entries.values().map(|it| it.1));
        uses.sort_unstable();
        self.entries.retain(|_, it| it.1 > uses[uses.len() / 2]);
        self.bytes = self.entries.iter().map(|(key, it)| cost(key, &it.0)).sum();
    }
}

fn cost(key: &Key, found: &Versioned) -> usize {
    ENTRY_BYTES + key.0.len() + key.1.len() + found.json.as_ref().map_or(0, String::len)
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
