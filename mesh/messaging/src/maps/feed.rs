//! The service's side of the watch stream of one board.
//!
//! A feed keeps no history of changes, only the keys that its board has not got in their present form. So a slow board
//! skips values, and costs a bounded amount of memory.

use std::collections::{BTreeMap, BTreeSet};

use super::selectors::Selectors;
use super::table::Table;
use super::{KEY_BYTES_MAX, Key, Selector, Update, WATCHES_MAX, WatchRequest, cost};

/// An update ends with the entry that exceeds this size.
const UPDATE_BYTES: usize = 128 << 10;
/// The watches that one update begins.
const BEGUN_MAX: usize = 4096;
/// A feed with more unsent keys is closed. Its board then begins again with the present content.
const CHANGED_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeedId(pub(super) u64);

#[derive(Debug, Default)]
pub(super) struct Feed {
    selectors: Selectors,
    /// The watches that the board has added since the last update.
    added: BTreeSet<u64>,
    /// The watches that lack a part of their keys, by their selector and the first such key. Equal ones share a scan.
    scans: BTreeMap<(Selector, Key), BTreeSet<u64>>,
    /// The watches that are complete as soon as `changed` is empty.
    scanned: BTreeSet<u64>,
    changed: BTreeSet<Key>,
    changed_bytes: usize,
    /// An update, and the version that must be committed before it leaves.
    pub(super) held: Option<(Update, u64)>,
}

impl Feed {
    /// Returns false if the board exceeds a limit.
    pub(super) fn on_request(&mut self, request: WatchRequest) -> bool {
        match request {
            WatchRequest::Add(id, selector) => {
                let (map, key) = &selector.key;
                let is_valid = map.len().max(key.len()) <= KEY_BYTES_MAX;
                self.selectors.insert(id, selector);
                self.added.insert(id);
                is_valid && self.selectors.count() <= WATCHES_MAX
            }
            WatchRequest::Remove(id) => {
                self.selectors.remove(id);
                self.added.remove(&id);
                self.scanned.remove(&id);
                true
            }
        }
    }

    /// Returns false if the board is too far behind.
    pub(super) fn on_change(&mut self, key: &Key) -> bool {
        if !self.selectors.matching(key).is_empty() && self.changed.insert(key.clone()) {
            self.changed_bytes += cost(key, None);
        }
        self.changed_bytes <= CHANGED_BYTES_MAX
    }

    pub(super) fn has_news(&self) -> bool {
        let is_idle = self.added.is_empty() && self.scans.is_empty() && self.scanned.is_empty();
        !(is_idle && self.changed.is_empty())
    }

    pub(super) fn next_update(&mut self, table: &Table) -> Update {
        let mut update = Update::default();
        update.begun.extend(std::iter::from_fn(|| self.added.pop_first()).take(BEGUN_MAX));
        for id in &update.begun {
            let Some(selector) = self.selectors.get(*id) else { continue };
            self.scans.entry((selector.clone(), selector.key.clone())).or_default().insert(*id);
        }
        self.scans.retain(|_, ids| {
            ids.retain(|id| self.selectors.get(*id).is_some());
            !ids.is_empty()
        });

        // Changes and scans each have their own share, so that neither can starve the other.
        let mut bytes = 0;
        while bytes < UPDATE_BYTES
            && let Some(key) = self.changed.pop_first()
        {
            let entry = table.get(&key);
            self.changed_bytes -= cost(&key, None);
            bytes += cost(&key, entry.json.as_deref());
            update.entries.push((key, entry));
        }
        self.scan(table, &mut update);

        if self.changed.is_empty() {
            update.complete.extend(std::iter::from_fn(|| self.scanned.pop_first()).take(BEGUN_MAX));
        }
        update
    }

    /// Adds the next entries that new watches lack.
    fn scan(&mut self, table: &Table, update: &mut Update) {
        let mut bytes = 0;
        while let Some(((selector, first), ids)) = self.scans.pop_first() {
            let selected = table.entries_from(&first).take_while(|(key, _)| selector.selects(key));

            for (key, entry) in selected {
                if bytes >= UPDATE_BYTES {
                    self.scans.entry((selector.clone(), key)).or_default().extend(ids);
                    return;
                }
                bytes += cost(&key, entry.json.as_deref());
                update.entries.push((key, entry));
            }
            self.scanned.extend(ids);
        }
    }
}
