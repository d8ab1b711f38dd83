//! The state of the maps as release 0.4.0 stores it. A mesh keeps this format while it has a board of that release.
//!
//! The file `version` has the version of the state. Each file `entries-N` has a part of the entries, as JSON. The results of
//! recent writes are entries, too.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use serde::de::DeserializeOwned;

use super::table::Change;
use super::{Key, LogError, State, Versioned};
use crate::disk::Disk;

/// All maps together. Each commit encodes all of them.
pub const BYTES_MAX: usize = 8 << 20;
/// A commit writes only the files that have changed.
const BUCKETS: u8 = 64;
/// JSON may need six bytes for one.
const FILE_BYTES_MAX: u64 = 6 * super::BYTES_MAX as u64;
const VERSION: &str = "version";
const ENTRIES: &str = "entries-";
const WRITERS: &str = ".writers";

pub(super) fn is_file(name: &str) -> bool {
    name == VERSION || name.starts_with(ENTRIES)
}

pub(super) fn read(disk: &dyn Disk) -> Result<State, LogError> {
    let mut state = State::default();
    for name in disk.list()?.into_keys().filter(|name| is_file(name)) {
        if name == VERSION {
            state.version = read_json(disk, name)?;
            continue;
        }

        for (key, Versioned { version, json }) in read_json::<Vec<(Key, _)>>(disk, name)? {
            if key.0 != WRITERS {
                state.table.apply(&Change { key, version, json, expires_ms: 0 });
                continue;
            }
            let board: Option<NodeId> = serde_json::from_value(key.1.into()).ok();
            let results = json.and_then(|json| serde_json::from_str(&json).ok());
            state.results.extend(board.zip(results));
        }
    }
    Ok(state)
}

/// The name and the content of each file.
pub(super) type Files = Vec<(String, Vec<u8>)>;

pub(super) fn encode(state: &State) -> serde_json::Result<Files> {
    let mut buckets = BTreeMap::<u8, Vec<(Key, Versioned)>>::new();
    let mut add = |key, entry| buckets.entry(bucket_of(&key)).or_default().push((key, entry));
    for Change { key, version, json, .. } in state.table.changes() {
        add(key, Versioned { version, json });
    }
    for (board, results) in &state.results {
        let json = Some(serde_json::to_string(results)?);
        add((WRITERS.to_owned(), board.to_string()), Versioned { version: 1, json });
    }

    let mut files = vec![(VERSION.to_owned(), serde_json::to_vec(&state.version)?)];
    for (number, entries) in buckets {
        files.push((format!("{ENTRIES}{number}"), serde_json::to_vec(&entries)?));
    }
    Ok(files)
}

fn read_json<T: DeserializeOwned>(disk: &dyn Disk, name: String) -> Result<T, LogError> {
    serde_json::from_slice(&disk.read(&name, FILE_BYTES_MAX)?).map_err(|_| LogError::Damaged(name))
}

fn bucket_of((map, key): &Key) -> u8 {
    let hash = blake3::Hasher::new().update(map.as_bytes()).update(key.as_bytes()).finalize();
    hash.as_bytes()[0] % BUCKETS
}
