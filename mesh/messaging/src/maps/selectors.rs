//! Finds the watches that select a key, without a look at each of them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Key, Selector};

#[derive(Debug, Default)]
pub(super) struct Selectors {
    by_id: BTreeMap<u64, Selector>,
    keys: BTreeMap<Key, BTreeSet<u64>>,
    prefixes: BTreeMap<Key, BTreeSet<u64>>,
}

impl Selectors {
    pub(super) fn insert(&mut self, id: u64, selector: Selector) {
        self.remove(id);
        self.index_of(&selector).entry(selector.key.clone()).or_default().insert(id);
        self.by_id.insert(id, selector);
    }

    pub(super) fn remove(&mut self, id: u64) {
        let Some(selector) = self.by_id.remove(&id) else { return };
        let index = self.index_of(&selector);
        if index.get_mut(&selector.key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            index.remove(&selector.key);
        }
    }

    pub(super) fn get(&self, id: u64) -> Option<&Selector> {
        self.by_id.get(&id)
    }

    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn matching(&self, key: &Key) -> Vec<u64> {
        let mut ids = Vec::from_iter(self.keys.get(key).into_iter().flatten().copied());

        // Each prefix of the key that is still to be found sorts before `bound`, and is a prefix of it.
        let mut bound = key.clone();
        while let Some(((map, candidate), watches)) = self.prefixes.range(..=&bound).next_back() {
            if *map != key.0 {
                break;
            }
            let pairs = candidate.chars().zip(key.1.chars());
            bound.1 = pairs.take_while(|(a, b)| a == b).map(|(common, _)| common).collect();

            if bound.1 == *candidate {
                ids.extend(watches);
                if bound.1.pop().is_none() {
                    break;
                }
            }
        }
        ids
    }

    fn index_of(&mut self, selector: &Selector) -> &mut BTreeMap<Key, BTreeSet<u64>> {
        if selector.is_prefix { &mut self.prefixes } else { &mut self.keys }
    }
}

impl Selector {
    pub(super) fn selects(&self, (map, key): &Key) -> bool {
        let (own_map, own_key) = &self.key;
        map == own_map && if self.is_prefix { key.starts_with(own_key) } else { key == own_key }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_finds_what_a_look_at_each_watch_finds() {
        let texts = ["", "a", "aa", "ab", "abc", "aä", "aö", "aöx", "b", "ba"];
        let keys = ["m", "n"].into_iter().flat_map(|map| texts.map(|it| (map.into(), it.into())));
        let keys: Vec<Key> = keys.collect();

        for skipped in 2..8 {
            let mut selectors = Selectors::default();
            for (id, key) in (0..).zip(keys.iter().chain(&keys).chain(&keys)) {
                selectors.insert(id, Selector { key: key.clone(), is_prefix: id >= 20 });
            }
            (0..60).filter(|id| id % 20 % skipped == 1).for_each(|id| selectors.remove(id));

            for key in &keys {
                let mut found = selectors.matching(key);
                found.sort_unstable();
                let expected = selectors.by_id.iter().filter(|(_, it)| it.selects(key));
                assert!(found.iter().eq(expected.map(|(id, _)| id)), "{key:?}: {found:?}");
            }
        }
    }
}
