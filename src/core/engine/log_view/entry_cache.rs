//! The last entries of the log, in memory.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use crate::mutants::{self, Mutant};

/// Approximate memory of an entry, besides its payload.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 96;

/// This much stays even if all replicas have it: for readers of `commits`, and for the followers of a next leader.
const TAIL_BYTES: usize = 2 << 20;

/// The last entries of the log, without a gap. Those that are not durable are always among them.
pub struct EntryCache {
    entries: VecDeque<CachedEntry>,
    bytes: usize,
    bytes_max: usize,
    /// The number of the last Ready (a batch of writes from raft-rs) that is known to be durable.
    durable_ready: u64,
}

struct CachedEntry {
    entry: Entry,
    /// The Ready that wrote it.
    ready: u64,
}

pub(super) fn memory_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES
}

impl EntryCache {
    pub fn new(bytes_max: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, durable_ready: 0 }
    }

    /// Adds the entries of a Ready. They replace those from their first index on.
    pub fn append(&mut self, ready: u64, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self.entries.back().is_some_and(|cached| cached.entry.index >= first.index) {
            self.entries.pop_back().inspect(|cached| self.bytes -= memory_bytes(&cached.entry));
        }
        for entry in entries {
            self.bytes += memory_bytes(entry);
            self.entries.push_back(CachedEntry { entry: entry.clone(), ready });
        }
    }

    /// Every Ready up to this one is durable. Drops the oldest entries while the cache exceeds its limit, but only
    /// those whose own Ready is durable. It is not enough that an entry's index is on the disk: the disk may still have
    /// an older entry at that index (rule P3).
    pub fn mark_durable(&mut self, ready: u64) {
        self.durable_ready = ready;
        let ready = if mutants::on(Mutant::CutCacheByIndex) { u64::MAX } else { ready };
        while self.bytes > self.bytes_max && self.entries.front().is_some_and(|front| front.ready <= ready) {
            self.entries.pop_front().inspect(|cached| self.bytes -= memory_bytes(&cached.entry));
        }
    }

    /// Whether [`Self::release`] can drop entries.
    pub fn exceeds_tail(&self) -> bool {
        self.bytes > TAIL_BYTES
    }

    /// Drops the entries through `index` that are durable (rule P3), except for a short tail.
    pub fn release(&mut self, index: u64) {
        let is_done = |cached: &CachedEntry| cached.entry.index <= index && cached.ready <= self.durable_ready;
        while self.bytes > TAIL_BYTES && self.entries.front().is_some_and(is_done) {
            self.entries.pop_front().inspect(|cached| self.bytes -= memory_bytes(&cached.entry));
        }
        // A ring touches all its memory in time, however few entries it has.
        if self.entries.capacity() > 8 * self.entries.len() {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Frees unused memory.
    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    /// Changes the limit.
    pub fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.mark_durable(self.durable_ready);
    }

    pub fn compact(&mut self, index: u64) {
        while self.entries.front().is_some_and(|cached| cached.entry.index <= index) {
            self.entries.pop_front().inspect(|cached| self.bytes -= memory_bytes(&cached.entry));
        }
    }

    pub fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|front| front.entry.index)
    }

    /// The entries `low..high`, which must all be cached.
    pub fn range(&self, low: u64, high: u64) -> impl Iterator<Item = &Entry> {
        let first = self.first_index().unwrap_or(low);
        self.entries.range((low - first) as usize..(high - first) as usize).map(|cached| &cached.entry)
    }

    #[cfg(feature = "sim")]
    pub fn durable_bytes(&self) -> usize {
        let not_durable = self.entries.iter().rev().take_while(|cached| cached.ready > self.durable_ready);
        self.bytes - not_durable.map(|cached| memory_bytes(&cached.entry)).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p3_an_overwritten_index_stays_cached_until_the_ready_that_overwrote_it_is_durable() {
        let entry = |index, term| Entry { index, term, ..Default::default() };
        let mut cache = EntryCache::new(0);
        cache.append(1, &[entry(2, 2), entry(3, 2)]);
        cache.append(2, &[entry(3, 3)]);
        // Ready 1 reaches the disk, Ready 2 does not yet: index 3 on disk is of the old term.
        cache.mark_durable(1);
        assert_eq!(cache.range(3, 4).map(|entry| entry.term).collect::<Vec<_>>(), [3]);
        assert_eq!(cache.first_index(), Some(3));
        cache.mark_durable(2);
        assert_eq!(cache.first_index(), None);
    }

    #[test]
    fn a_lower_limit_evicts_durable_entries_at_once() {
        let entry = |index| Entry { index, term: 2, ..Default::default() };
        let mut cache = EntryCache::new(usize::MAX);
        cache.append(1, &[entry(2), entry(3)]);
        cache.mark_durable(1);
        cache.append(2, &[entry(4)]);
        cache.set_limit(2 * ENTRY_OVERHEAD_BYTES);
        assert_eq!(cache.first_index(), Some(3));
        cache.set_limit(0);
        assert_eq!(cache.first_index(), Some(4));
    }
}
