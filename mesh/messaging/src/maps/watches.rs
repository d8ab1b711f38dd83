//! The watches and lists of one board, which share one stream from the service.
//!
//! On each new stream, a watch gets all its keys again. It passes on only the differences, so a takeover of the service is
//! invisible to its reader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::selectors::Selectors;
use super::{ENTRY_BYTES, Selector, Update, Versioned, WATCHES_MAX, WatchRequest, cost};

/// The memory of all lists and watches of a prefix together, without the largest one. That one may hold all maps.
const PREFIX_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };
/// Their memory is counted again after so many bytes have arrived.
const RECOUNT_BYTES: usize = PREFIX_BYTES_MAX / 8;

#[derive(Debug, Default)]
pub struct Watches {
    next_id: u64,
    selectors: Selectors,
    by_id: BTreeMap<u64, Watch>,
    /// The watches that the service does not know yet.
    added: BTreeSet<u64>,
    /// The watches that only the service still knows.
    removed: Vec<u64>,
    uncounted_bytes: usize,
}

#[derive(Debug, Default)]
struct Watch {
    /// A list ignores all that comes after its first complete content.
    is_list: bool,
    is_prefix: bool,
    phase: Phase,
    /// The version of each key that exists for the reader.
    delivered: BTreeMap<String, u64>,
    /// What the reader lacks.
    unread: BTreeMap<String, Versioned>,
    /// The next key for the reader follows this one, so that a busy key cannot hide the others.
    last_read: Option<String>,
}

#[derive(Debug, Default)]
enum Phase {
    /// The service has not begun the watch.
    #[default]
    Requested,
    /// With the keys so far.
    Loading(BTreeMap<String, Versioned>),
    Complete,
}

impl Watches {
    /// Returns the number of a new watch. None beyond [`WATCHES_MAX`].
    pub fn add(&mut self, selector: Selector, is_list: bool) -> Option<u64> {
        if self.by_id.len() >= WATCHES_MAX {
            return None;
        }

        self.next_id += 1;
        let watch = Watch { is_list, is_prefix: selector.is_prefix, ..Watch::default() };
        self.by_id.insert(self.next_id, watch);
        self.selectors.insert(self.next_id, selector);
        self.added.insert(self.next_id);
        Some(self.next_id)
    }

    pub fn remove(&mut self, id: u64) {
        self.selectors.remove(id);
        if self.by_id.remove(&id).is_some() && !self.added.remove(&id) {
            self.removed.push(id);
        }
    }

    /// False after [`Self::remove`], and for a watch that has ended because the watches took too much memory.
    pub fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Call it when a stream has ended.
    pub fn on_disconnect(&mut self) {
        self.removed.clear();
        for (id, watch) in self.by_id.iter_mut().filter(|(_, watch)| !watch.is_finished()) {
            watch.phase = Phase::Requested;
            self.added.insert(*id);
        }
    }

    /// The next request for the stream. Removals come first, because they make space for additions.
    pub fn next_request(&mut self) -> Option<WatchRequest> {
        if let Some(id) = self.removed.pop() {
            return Some(WatchRequest::Remove(id));
        }
        let id = self.added.pop_first()?;
        Some(WatchRequest::Add(id, self.selectors.get(id)?.clone()))
    }

    /// Returns the watches whose reader may have something new.
    pub fn on_update(&mut self, update: Update) -> BTreeSet<u64> {
        let mut woken = BTreeSet::new();
        for id in update.begun {
            self.by_id.entry(id).and_modify(|watch| watch.phase = Phase::Loading(BTreeMap::new()));
        }

        for (key, entry) in update.entries {
            for id in self.selectors.matching(&key) {
                self.uncounted_bytes += cost(&key, entry.json.as_deref());
                if self.by_id.get_mut(&id).is_some_and(|watch| watch.on_entry(&key.1, &entry)) {
                    woken.insert(id);
                }
            }
            if self.uncounted_bytes > RECOUNT_BYTES {
                woken.extend(self.end_excess());
            }
        }

        for id in update.complete {
            if let Some((watch, selector)) = self.by_id.get_mut(&id).zip(self.selectors.get(id)) {
                watch.complete(selector);
                woken.insert(id);
            }
        }
        woken
    }

    /// Ends the watches that exceed [`PREFIX_BYTES_MAX`], and returns them. The small ones and the largest one stay.
    fn end_excess(&mut self) -> Vec<u64> {
        self.uncounted_bytes = 0;
        let of_prefixes = self.by_id.iter().filter(|(_, watch)| watch.is_prefix);
        let mut sizes = Vec::from_iter(of_prefixes.map(|(id, watch)| (watch.bytes(), *id)));
        sizes.sort_unstable();
        sizes.pop();

        let (mut total, mut ended) = (0, Vec::new());
        for (bytes, id) in sizes {
            total += bytes;
            if total > PREFIX_BYTES_MAX {
                self.remove(id);
                ended.push(id);
            }
        }
        ended
    }

    /// The next key that has changed for the reader of a watch. The watch of a single key may also return it
    /// unchanged, and does so at the start of each stream, even if the key is absent.
    pub fn next_change(&mut self, id: u64) -> Option<(String, Versioned)> {
        let watch = self.by_id.get_mut(&id)?;
        let after = watch.last_read.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let later = watch.unread.range::<str, _>((after, Bound::Unbounded));
        let key = later.chain(&watch.unread).next()?.0.clone();

        let entry = watch.unread.remove(&key)?;
        if entry.json.is_some() {
            watch.delivered.insert(key.clone(), entry.version);
        } else {
            watch.delivered.remove(&key);
        }
        watch.last_read = Some(key.clone());
        Some((key, entry))
    }

    /// The content of a list, once it is complete.
    pub fn take_list(&mut self, id: u64) -> Option<BTreeMap<String, Versioned>> {
        let list = self.by_id.get_mut(&id).filter(|watch| watch.is_finished())?;
        Some(std::mem::take(&mut list.unread))
    }
}

impl Watch {
    fn bytes(&self) -> usize {
        let loading = if let Phase::Loading(keys) = &self.phase { Some(keys) } else { None };
        let entries = self.unread.iter().chain(loading.into_iter().flatten());
        let entries = entries.map(|(key, it)| key.len() + it.json.as_ref().map_or(0, String::len));
        entries.chain(self.delivered.keys().map(String::len)).map(|it| it + ENTRY_BYTES).sum()
    }

    fn is_finished(&self) -> bool {
        self.is_list && matches!(self.phase, Phase::Complete)
    }

    /// Returns whether the reader may have something new.
    fn on_entry(&mut self, key: &str, entry: &Versioned) -> bool {
        match &mut self.phase {
            Phase::Loading(keys) if entry.json.is_some() => {
                _ = keys.insert(key.into(), entry.clone())
            }
            Phase::Loading(keys) => _ = keys.remove(key),
            Phase::Complete if !self.is_list => {
                self.offer(key.to_owned(), entry.clone());
                return true;
            }
            Phase::Requested | Phase::Complete => {}
        }
        false
    }

    fn offer(&mut self, key: String, entry: Versioned) {
        let is_known = self.delivered.get(&key).copied().unwrap_or(0) == entry.version;
        if is_known && self.is_prefix {
            self.unread.remove(&key);
        } else {
            self.unread.insert(key, entry);
        }
    }

    fn complete(&mut self, selector: &Selector) {
        let Phase::Loading(mut keys) = std::mem::replace(&mut self.phase, Phase::Complete) else {
            return;
        };

        if self.is_prefix {
            for key in self.delivered.keys() {
                keys.entry(key.clone()).or_default();
            }
            keys.retain(|key, entry| self.delivered.get(key) != Some(&entry.version));
        } else {
            keys.entry(selector.key.1.clone()).or_default();
        }
        self.unread = keys;
    }
}
