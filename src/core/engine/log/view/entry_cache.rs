//! The last entries of the log, in memory.
//!
//! The cache shares the entries of each Ready (a batch of writes from raft-rs) with the persist thread and the
//! application. Their memory is therefore freed together, and the cache counts and evicts whole Readies.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use raft::eraftpb::Entry;

use crate::mutants::{self, Mutant};

/// Approximate memory of an entry, besides its payload.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 96;

/// Approximate memory of a cached Ready, besides its entries.
const READY_OVERHEAD_BYTES: usize = 64;

/// Up to this much stays even if all replicas have it: for readers of `commits`, and for the followers of a next leader.
const TAIL_BYTES: usize = 2 << 20;

/// The last entries of the log, without a gap. Those that are not durable are always among them.
pub struct EntryCache {
    readies: VecDeque<CachedReady>,
    bytes: usize,
    bytes_max: usize,
    /// The number of the last Ready that is known to be durable.
    durable_ready: u64,
}

/// The entries that one Ready has written.
struct CachedReady {
    number: u64,
    entries: Arc<[Entry]>,
    /// The index of `entries[0]`.
    first_index: u64,
    /// The indexes of those that are still in the log, and neither compacted nor overwritten. Never empty.
    in_log: Range<u64>,
    /// The memory of all `entries`.
    bytes: usize,
}

impl CachedReady {
    /// The positions of its entries in the log with an index in `low..high`, which must overlap them.
    fn positions(&self, low: u64, high: u64) -> Range<usize> {
        let start = low.max(self.in_log.start) - self.first_index;
        let end = high.min(self.in_log.end) - self.first_index;
        start as usize..end as usize
    }
}

/// Consecutive entries of a batch, which they keep in memory.
#[derive(Debug)]
pub struct SharedEntries {
    pub batch: Arc<[Entry]>,
    pub positions: Range<usize>,
}

impl SharedEntries {
    pub fn all_of(batch: Arc<[Entry]>) -> Self {
        Self { positions: 0..batch.len(), batch }
    }

    pub fn as_slice(&self) -> &[Entry] {
        &self.batch[self.positions.clone()]
    }
}

pub(super) fn memory_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES
}

impl EntryCache {
    pub fn new(bytes_max: usize) -> Self {
        Self { readies: VecDeque::new(), bytes: 0, bytes_max, durable_ready: 0 }
    }

    /// Adds the entries of a Ready. They replace those from their first index on.
    pub fn append(&mut self, number: u64, entries: &Arc<[Entry]>) {
        let Some(first_index) = entries.first().map(|entry| entry.index) else { return };
        while self.readies.back().is_some_and(|last| last.in_log.start >= first_index) {
            self.readies.pop_back().inspect(|overwritten| self.bytes -= overwritten.bytes);
        }
        if let Some(last) = self.readies.back_mut() {
            last.in_log.end = last.in_log.end.min(first_index);
        }
        let bytes = READY_OVERHEAD_BYTES + entries.iter().map(memory_bytes).sum::<usize>();
        let in_log = first_index..first_index + entries.len() as u64;
        self.bytes += bytes;
        self.readies.push_back(CachedReady { number, entries: Arc::clone(entries), first_index, in_log, bytes });
    }

    /// Every Ready up to this one is durable. Drops the oldest entries while the cache exceeds its limit, but only
    /// those whose own Ready is durable. It is not enough that an entry's index is on the disk: the disk may still have
    /// an older entry at that index (rule P3).
    pub fn mark_durable(&mut self, ready: u64) {
        self.durable_ready = ready;
        let ready = if mutants::on(Mutant::CutCacheByIndex) { u64::MAX } else { ready };
        while self.bytes > self.bytes_max && self.readies.front().is_some_and(|oldest| oldest.number <= ready) {
            self.drop_oldest();
        }
    }

    /// Whether [`Self::release`] can drop entries.
    pub fn exceeds_tail(&self) -> bool {
        self.bytes > TAIL_BYTES
    }

    /// Drops the entries through `index` that are durable (rule P3), except for a short tail.
    pub fn release(&mut self, index: u64) {
        let durable_ready = self.durable_ready;
        let is_done = |oldest: &CachedReady| oldest.in_log.end - 1 <= index && oldest.number <= durable_ready;
        while self.bytes > TAIL_BYTES && self.readies.front().is_some_and(is_done) {
            self.drop_oldest();
        }
        // A `VecDeque` is a ring buffer, which in time touches all its capacity, however few entries it has.
        if self.readies.capacity() > 8 * self.readies.len() {
            self.readies.shrink_to(2 * self.readies.len());
        }
    }

    /// Frees unused memory.
    pub fn shrink(&mut self) {
        self.readies.shrink_to_fit();
    }

    /// Changes the limit.
    pub fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.mark_durable(self.durable_ready);
    }

    /// Removes the entries through `index`.
    pub fn compact(&mut self, index: u64) {
        while self.readies.front().is_some_and(|oldest| oldest.in_log.end - 1 <= index) {
            self.drop_oldest();
        }
        if let Some(oldest) = self.readies.front_mut() {
            oldest.in_log.start = oldest.in_log.start.max(index + 1);
        }
    }

    fn drop_oldest(&mut self) {
        self.readies.pop_front().inspect(|oldest| self.bytes -= oldest.bytes);
    }

    pub fn first_index(&self) -> Option<u64> {
        self.readies.front().map(|oldest| oldest.in_log.start)
    }

    /// The entries `low..high`, which must all be cached.
    pub fn range(&self, low: u64, high: u64) -> impl Iterator<Item = &Entry> {
        self.overlapping(low, high).flat_map(move |ready| &ready.entries[ready.positions(low, high)])
    }

    /// As [`Self::range`], with one item for each Ready.
    pub fn share(&self, low: u64, high: u64) -> impl Iterator<Item = SharedEntries> + '_ {
        self.overlapping(low, high).map(move |ready| SharedEntries {
            batch: Arc::clone(&ready.entries),
            positions: ready.positions(low, high),
        })
    }

    /// The Readies that have an entry of `low..high` in the log, oldest first.
    fn overlapping(&self, low: u64, high: u64) -> impl Iterator<Item = &CachedReady> {
        let first = self.readies.partition_point(|ready| ready.in_log.end <= low);
        self.readies.range(first..).take_while(move |ready| ready.in_log.start.max(low) < high)
    }

    /// The memory of the durable Readies. Only these can be evicted, so the limit applies only to them.
    #[cfg(feature = "sim")]
    pub fn durable_bytes(&self) -> usize {
        let not_durable = self.readies.iter().rev().take_while(|ready| ready.number > self.durable_ready);
        self.bytes - not_durable.map(|ready| ready.bytes).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entries(indexes: Range<u64>, term: u64) -> Arc<[Entry]> {
        indexes.map(|index| Entry { index, term, ..Default::default() }).collect()
    }

    #[test]
    fn p3_an_overwritten_index_stays_cached_until_the_ready_that_overwrote_it_is_durable() {
        let mut cache = EntryCache::new(0);
        cache.append(1, &entries(2..4, 2));
        cache.append(2, &entries(3..4, 3));
        // Ready 1 reaches the disk, Ready 2 does not yet: index 3 on disk is of the old term.
        cache.mark_durable(1);
        assert_eq!(cache.range(3, 4).map(|entry| entry.term).collect::<Vec<_>>(), [3]);
        assert_eq!(cache.first_index(), Some(3));
        cache.mark_durable(2);
        assert_eq!(cache.first_index(), None);
    }

    #[test]
    fn a_lower_limit_evicts_durable_entries_at_once() {
        let mut cache = EntryCache::new(usize::MAX);
        cache.append(1, &entries(2..3, 2));
        cache.append(2, &entries(3..4, 2));
        cache.mark_durable(2);
        cache.append(3, &entries(4..5, 2));
        cache.set_limit(2 * (ENTRY_OVERHEAD_BYTES + READY_OVERHEAD_BYTES));
        assert_eq!(cache.first_index(), Some(3));
        cache.set_limit(0);
        assert_eq!(cache.first_index(), Some(4));
    }

    #[test]
    fn entries_count_until_their_memory_is_freed() {
        let (mut cache, shared) = (EntryCache::new(usize::MAX), entries(2..12, 2));
        cache.append(1, &shared);
        let whole_bytes = cache.bytes;
        cache.compact(10);
        assert_eq!((cache.first_index(), cache.bytes, Arc::strong_count(&shared)), (Some(11), whole_bytes, 2));
        cache.compact(11);
        assert_eq!((cache.first_index(), cache.bytes, Arc::strong_count(&shared)), (None, 0, 1));
    }

    proptest! {
        #[test]
        fn it_returns_what_a_plain_list_of_entries_would(
            steps in proptest::collection::vec((0..6_usize, 1..6_u64, 0..4_usize), 1..20),
        ) {
            let (mut cache, mut list, mut end) = (EntryCache::new(usize::MAX), Vec::<Entry>::new(), 1);
            for (ready, (overwritten, count, compacted)) in (1..).zip(steps) {
                let overwritten = overwritten.min(list.len());
                list.truncate(list.len() - overwritten);
                let first = end - overwritten as u64;
                end = first + count;
                let appended = entries(first..end, ready);
                cache.append(ready, &appended);
                list.extend_from_slice(&appended);
                if let Some(last) = list.drain(..compacted.min(list.len())).next_back() {
                    cache.compact(last.index);
                }
                prop_assert_eq!(cache.first_index(), list.first().map(|entry| entry.index));
                for (start, low) in list.iter().enumerate() {
                    for (last, high) in list.iter().enumerate().skip(start) {
                        prop_assert!(cache.range(low.index, high.index + 1).eq(&list[start..=last]));
                        let shared = cache.share(low.index, high.index + 1).collect::<Vec<_>>();
                        prop_assert!(shared.iter().flat_map(SharedEntries::as_slice).eq(&list[start..=last]));
                    }
                }
            }
        }
    }
}
