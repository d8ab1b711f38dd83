//! The state of the maps. Leaderships and the results of recent writes are entries, too.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    BYTES_MAX, ENTRY_BYTES, KEY_BYTES_MAX, Key, OPEN_WRITES_MAX, Response, VALUE_BYTES_MAX,
    Versioned, WriteId,
};
use crate::hosted::{Checkpoint, Fault, Restored};

/// Each bucket is one file, so a commit writes only a part of the maps.
const BUCKETS: u8 = 64;
const VERSION: &str = "version";
const LEADERS: &str = ".leaders";
const WRITERS: &str = ".writers";
const LEADERS_MAX: usize = 4096;
/// The last processes of each board. No request of an earlier one is still on its way.
const PROCESSES_MAX: usize = 4;

type Bucket = BTreeMap<Key, Versioned>;

/// A clone is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    /// Rises with each change.
    pub(super) version: u64,
    buckets: BTreeMap<u8, Arc<Bucket>>,
    /// Without the entries of the service itself.
    bytes: usize,
}

/// The buckets of the last checkpoint, each with its JSON.
#[derive(Default)]
pub(super) struct Encoded(BTreeMap<u8, (Arc<Bucket>, Vec<u8>)>);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Leader {
    pub(super) candidate: u64,
    pub(super) lease_ms: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct Writer {
    process: u64,
    oldest: u64,
    results: BTreeMap<u64, Response>,
}

impl Table {
    pub(super) fn restore(from: &Restored) -> Result<Self, Fault> {
        let mut table = Self::default();
        for name in from.names() {
            if name == VERSION {
                table.version = from.value(name)?;
            } else {
                let entries: Vec<(Key, Versioned)> = from.value(name)?;
                entries.into_iter().for_each(|(key, it)| table.insert(key, it));
            }
        }
        Ok(table)
    }

    pub(super) fn save(&self, encoded: &mut Encoded, out: &mut Checkpoint) -> Result<(), Fault> {
        for (number, bucket) in &self.buckets {
            let (known, json) = encoded.0.entry(*number).or_default();
            if !Arc::ptr_eq(known, bucket) {
                (*json, *known) =
                    (serde_json::to_vec(&Vec::from_iter(bucket.iter()))?, bucket.clone());
            }
            out.put(&format!("entries-{number}"), json)?;
        }
        Ok(out.put_value(VERSION, &self.version)?)
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Versioned> {
        self.buckets.get(&bucket_of(key))?.get(key)
    }

    pub(super) fn version_of(&self, key: &Key) -> u64 {
        self.get(key).map_or(0, |it| it.version)
    }

    /// Applies a write once, however often it arrives (rule `written-once`). None: no honest writer waits for it.
    pub(super) fn write(
        &mut self,
        (from, id): (NodeId, WriteId),
        key: Key,
        json: Option<String>,
        expected: Option<u64>,
    ) -> Option<Response> {
        let is_valid = !is_internal(&key)
            && key.0.len().max(key.1.len()) <= KEY_BYTES_MAX
            && json.as_ref().is_none_or(|it| it.len() <= VALUE_BYTES_MAX);
        let board = (WRITERS.to_owned(), from.to_string());
        let mut writers: Vec<Writer> = self.decoded(&board).unwrap_or_default();
        let known = writers.iter().position(|it| it.process == id.process);
        let mut writer = known.map(|index| writers.remove(index)).unwrap_or_default();
        if let Some(result) = writer.results.get(&id.number) {
            return Some(result.clone());
        }
        (writer.process, writer.oldest) = (id.process, writer.oldest.max(id.oldest));
        id.number.checked_sub(writer.oldest).filter(|it| *it < OPEN_WRITES_MAX && is_valid)?;
        let old_bytes = self.get(&key).map_or(0, |it| cost(&key, it.json.as_ref()));
        let result = if expected.is_some_and(|it| it != self.version_of(&key)) {
            Response::Conflict
        } else if self.bytes - old_bytes + cost(&key, json.as_ref()) > BYTES_MAX {
            Response::Full
        } else {
            Response::Done(self.set(key, json))
        };
        writer.results = writer.results.split_off(&writer.oldest);
        writer.results.insert(id.number, result.clone());
        writers.insert(0, writer);
        writers.truncate(PROCESSES_MAX);
        self.set(board, serde_json::to_string(&writers).ok());
        Some(result)
    }

    /// The last leader of a name, with its epoch.
    pub(super) fn leader(&self, name: &str) -> Option<(Leader, u64)> {
        let key = (LEADERS.to_owned(), name.to_owned());
        Some((self.decoded(&key)?, self.version_of(&key)))
    }

    /// The names that have a leader.
    pub(super) fn leaderships(&self) -> impl Iterator<Item = &String> {
        let in_buckets =
            self.buckets.values().map(|it| it.range((LEADERS.to_owned(), String::new())..));
        in_buckets.flat_map(|it| it.take_while(|it| it.0.0 == LEADERS)).map(|it| &it.0.1)
    }

    /// Returns the new epoch. None beyond a limit.
    pub(super) fn set_leader(&mut self, name: &str, leader: Option<Leader>) -> Option<u64> {
        let fits = leader.is_none()
            || name.len() <= KEY_BYTES_MAX && self.leaderships().count() < LEADERS_MAX;
        let json = leader.and_then(|it| serde_json::to_string(&it).ok());
        fits.then(|| self.set((LEADERS.to_owned(), name.to_owned()), json))
    }

    fn decoded<T: DeserializeOwned>(&self, key: &Key) -> Option<T> {
        serde_json::from_str(self.get(key)?.json.as_ref()?).ok()
    }

    fn set(&mut self, key: Key, json: Option<String>) -> u64 {
        self.version += 1;
        self.insert(key, Versioned { version: self.version, json });
        self.version
    }

    fn insert(&mut self, key: Key, new: Versioned) {
        let bucket = Arc::make_mut(self.buckets.entry(bucket_of(&key)).or_default());
        self.bytes -= bucket.remove(&key).map_or(0, |old| cost(&key, old.json.as_ref()));
        self.bytes += cost(&key, new.json.as_ref());
        bucket.extend(new.json.is_some().then_some((key, new)));
    }
}

fn is_internal(key: &Key) -> bool {
    key.0.starts_with('.')
}

fn cost(key: &Key, json: Option<&String>) -> usize {
    json.filter(|_| !is_internal(key))
        .map_or(0, |it| ENTRY_BYTES + key.0.len() + key.1.len() + it.len())
}

fn bucket_of(key: &Key) -> u8 {
    blake3::Hasher::new().update(key.0.as_bytes()).update(key.1.as_bytes()).finalize().as_bytes()[0]
        % BUCKETS
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    fn write(
        table: &mut Table,
        (number, oldest): (u64, u64),
        key: &str,
        json: &str,
    ) -> Option<Response> {
        let by = (PublicKey([1; 32]), WriteId { process: 7, number, oldest });
        table.write(by, ("map".to_owned(), key.to_owned()), Some(json.to_owned()), None)
    }

    #[test]
    fn a_write_that_arrives_again_after_a_takeover_changes_nothing() {
        let (mut table, mut out) = (Table::default(), Checkpoint::in_memory());
        let first = write(&mut table, (0, 0), "a", "1");
        write(&mut table, (1, 0), "a", "2");
        table.save(&mut Encoded::default(), &mut out).unwrap();
        let mut table = Table::restore(&out.restored()).unwrap();
        assert_eq!(write(&mut table, (0, 0), "a", "1"), first);
        write(&mut table, (2, 2), "b", "3");
        assert_eq!(write(&mut table, (0, 0), "a", "1"), None);
        assert_eq!(
            table.get(&("map".to_owned(), "a".to_owned())).unwrap().json.as_deref(),
            Some("2")
        );
    }

    #[test]
    fn full_maps_still_take_smaller_values_and_leaders() {
        let (mut table, large) = (Table::default(), "1".repeat(VALUE_BYTES_MAX));
        let refused = (0..999).find(|it| {
            write(&mut table, (*it, *it), &it.to_string(), &large) == Some(Response::Full)
        });
        assert_eq!(refused, Some(127));
        assert!(table.set_leader("a", Some(Leader { candidate: 1, lease_ms: 1 })).is_some());
        assert!(matches!(write(&mut table, (999, 999), "0", "1"), Some(Response::Done(_))));
    }
}
