//! `Counts`: how many keys each *run* of neighbouring keys has, so that counting visits runs instead of keys.

use std::collections::BTreeMap;

use super::key::Key;

/// The length of a new run. A run is split at twice this length, and merged with the one before at a quarter.
pub const RUN_KEYS: usize = 256;

type Keys = BTreeMap<Key, i64>;

/// The lengths of the runs, by their lower bounds. The first bound is the empty key, so every key belongs to a run.
#[derive(Clone)]
pub struct Counts(BTreeMap<Key, usize>);

impl Counts {
    pub fn of(keys: &Keys) -> Self {
        let later = keys.keys().enumerate().step_by(RUN_KEYS).skip(1).map(|(before, key)| (before, key.clone()));
        let starts = std::iter::once((0, Key::empty())).chain(later);
        Self(starts.map(|(before, start)| (start, RUN_KEYS.min(keys.len() - before))).collect())
    }

    /// How many of `keys` begin with `prefix`.
    pub fn under(&self, keys: &Keys, prefix: &Key) -> usize {
        let end = prefix.end_of_prefix();
        let mut runs = self.0.range(prefix..&end);
        let (Some((first, _)), Some((last, _))) = (runs.clone().next(), runs.next_back()) else {
            return keys.range(prefix..&end).count();
        };
        let in_whole_runs: usize = runs.map(|(_, length)| length).sum();
        keys.range(prefix..first).count() + in_whole_runs + keys.range(last..&end).count()
    }

    /// `key` was added to `keys`.
    pub fn add(&mut self, keys: &Keys, key: &Key) {
        self.grow(keys, key, 1);
    }

    /// `key` was removed from `keys`.
    pub fn remove(&mut self, keys: &Keys, key: &Key) {
        let Some((start, length)) = self.0.range_mut(..=key).next_back() else { return };
        *length -= 1;
        if *length <= RUN_KEYS / 4 && start.size_bytes() > 0 {
            let (start, length) = (start.clone(), *length);
            self.0.remove(&start);
            self.grow(keys, &start, length);
        }
    }

    fn grow(&mut self, keys: &Keys, key: &Key, by: usize) {
        let Some((start, length)) = self.0.range_mut(..=key).next_back() else { return };
        *length += by;
        if *length >= 2 * RUN_KEYS {
            let Some((middle, _)) = keys.range(start..).nth(RUN_KEYS) else { return };
            let rest = std::mem::replace(length, RUN_KEYS) - RUN_KEYS;
            self.0.insert(middle.clone(), rest);
        }
    }
}
