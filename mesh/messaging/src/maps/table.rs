//! The entries of all maps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{Key, Versioned, cost, is_internal};

#[derive(Debug, Default)]
pub(super) struct Table {
    maps: BTreeMap<String, BTreeMap<Box<str>, Stored>>,
    /// The keys that expire, by their time on the clock of the state.
    expiries: BTreeSet<(u64, Key)>,
    /// The cost of all entries of applications.
    bytes: usize,
}

#[derive(Debug)]
struct Stored {
    version: u64,
    /// 0: never.
    expires_ms: u64,
    json: Box<str>,
}

/// Sets or removes one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) key: Key,
    pub(super) version: u64,
    pub(super) json: Option<String>,
    /// 0: never.
    pub(super) expires_ms: u64,
}

impl Table {
    pub(super) fn apply(&mut self, change: &Change) {
        let Change { key: whole_key @ (map, key), version, expires_ms, .. } = change;
        self.bytes -= self.cost_of(whole_key);

        let old = match &change.json {
            Some(json) => {
                let (version, expires_ms, json) = (*version, *expires_ms, json.as_str().into());
                let entries = self.maps.entry(map.clone()).or_default();
                entries.insert(key.as_str().into(), Stored { version, expires_ms, json })
            }
            None => self.maps.get_mut(map).and_then(|entries| entries.remove(key.as_str())),
        };
        if self.maps.get(map).is_some_and(BTreeMap::is_empty) {
            self.maps.remove(map);
        }
        self.bytes += self.cost_of(whole_key);

        if let Some(old) = old.filter(|old| old.expires_ms != 0) {
            self.expiries.remove(&(old.expires_ms, whole_key.clone()));
        }
        if change.json.is_some() && *expires_ms != 0 {
            self.expiries.insert((*expires_ms, whole_key.clone()));
        }
    }

    pub(super) fn get(&self, key: &Key) -> Versioned {
        self.stored(key).map(Stored::versioned).unwrap_or_default()
    }

    /// 0: the key is absent.
    pub(super) fn version_of(&self, key: &Key) -> u64 {
        self.stored(key).map_or(0, |stored| stored.version)
    }

    /// What a key adds to [`Table::bytes`].
    pub(super) fn cost_of(&self, key: &Key) -> usize {
        let stored = self.stored(key).filter(|_| !is_internal(&key.0));
        stored.map_or(0, |stored| cost(key, Some(&stored.json)))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of keys in a map.
    pub(super) fn count(&self, map: &str) -> usize {
        self.maps.get(map).map_or(0, BTreeMap::len)
    }

    /// The entries of a map from this key on, in order.
    pub(super) fn entries_from(
        &self,
        (map, first): &Key,
    ) -> impl Iterator<Item = (Key, Versioned)> {
        let range = (Bound::Included(first.as_str()), Bound::Unbounded);
        let entries = self.maps.get(map).into_iter().flat_map(move |it| it.range::<str, _>(range));
        entries.map(|(key, stored)| ((map.clone(), key.to_string()), stored.versioned()))
    }

    /// The changes that make this table from an empty one.
    pub(super) fn changes(&self) -> impl Iterator<Item = Change> {
        self.maps.iter().flat_map(|(map, entries)| {
            entries.iter().map(|(key, stored)| Change {
                key: (map.clone(), key.to_string()),
                version: stored.version,
                json: Some(stored.json.to_string()),
                expires_ms: stored.expires_ms,
            })
        })
    }

    /// The key that expires first, with its time.
    pub(super) fn next_expiry(&self) -> Option<&(u64, Key)> {
        self.expiries.first()
    }

    fn stored(&self, (map, key): &Key) -> Option<&Stored> {
        self.maps.get(map)?.get(key.as_str())
    }
}

impl Stored {
    fn versioned(&self) -> Versioned {
        Versioned { version: self.version, json: Some(self.json.to_string()) }
    }
}
