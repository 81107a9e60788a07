//! `Store`: the records of one log, within their limits.

use std::collections::BTreeMap;

use super::segment::{Record, Segment};
use crate::state::sessions::idempotency_keys::KEYS_MAX;

/// The newest results and exceptions are kept up to this size. Older records keep only their verdicts.
const OUTCOME_BYTES_MAX: usize = 32 << 20;

/// Every key that the log can remember has a record. The rest is for expired ones in segments that are still needed.
const RECORDS_MAX: usize = KEYS_MAX + KEYS_MAX / 4;

/// Numbers the segments of a store, from the oldest on.
pub type SegmentId = u64;

/// How a segment has changed since [`Store::take_changes`] was last called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Records were added after this many bytes.
    Appended(usize),
    /// It has other contents, or is gone.
    Replaced,
}

/// The records of one log.
#[derive(Debug, Default)]
pub struct Store {
    segments: BTreeMap<SegmentId, Segment>,
    /// The segments that take new records, by the binary logarithm of their keys' lifetimes. So a long-lived key does
    /// not hold short-lived ones in memory.
    open: BTreeMap<u32, SegmentId>,
    next_id: SegmentId,
    /// No segment expires before this cluster time.
    next_expiry_ns: u64,
    record_count: usize,
    outcome_bytes: usize,
    /// `None` unless a journal follows this store.
    changes: Option<BTreeMap<SegmentId, Change>>,
}

impl Store {
    /// A store that notes its changes, and begins with these segments of a journal.
    pub fn journaled(segments: impl IntoIterator<Item = (SegmentId, Segment)>) -> Self {
        let mut store = Self::default();
        for (id, segment) in segments {
            store.put(id, segment);
        }
        store.changes = Some(BTreeMap::new());
        store
    }

    /// Adds the record of a key with this lifetime.
    pub fn insert(&mut self, record: &Record<'_>, ttl_ns: u64) {
        let ttl_class = ttl_ns.max(1).ilog2();
        let id = *self.open.entry(ttl_class).or_insert(self.next_id);
        self.next_id = self.next_id.max(id + 1);
        let segment = self.segments.entry(id).or_default();
        if let Some(changes) = &mut self.changes {
            changes.entry(id).or_insert(Change::Appended(segment.bytes().len()));
        }
        segment.push(record);
        self.next_expiry_ns = self.next_expiry_ns.min(segment.last_expiry_ns());
        self.record_count += 1;
        self.outcome_bytes += record.outcome.len();
        if segment.is_full() {
            segment.seal();
            self.open.remove(&ttl_class);
            self.enforce_limits();
        }
    }

    /// The record of the key's first command, of which the entry at the qualified index `duplicate` is a duplicate.
    ///
    /// The log must have reached the cluster time `now_ns` no earlier than that entry. A key that has not expired by
    /// then cannot have been used again in between. So the answer is right even if this store lacks some commands.
    pub fn find(&self, key: u128, duplicate: u64, now_ns: u64) -> Option<Record<'_>> {
        let records = self.segments.values().rev().filter_map(|segment| {
            segment.records_of(key).filter(|record| record.index <= duplicate && record.expiry_ns > now_ns).last()
        });
        records.into_iter().next()
    }

    /// Drops the segments whose keys have all expired at this cluster time.
    pub fn expire(&mut self, now_ns: u64) {
        if now_ns < self.next_expiry_ns {
            return;
        }
        let expired = self.segments.iter().filter(|(_, segment)| segment.last_expiry_ns() <= now_ns);
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(id);
        }
        self.next_expiry_ns = self.segments.values().map(Segment::last_expiry_ns).min().unwrap_or(u64::MAX);
    }

    /// No segment expires before this cluster time.
    pub fn next_expiry_ns(&self) -> u64 {
        self.next_expiry_ns
    }

    /// Replaces all segments by these, which are sealed and oldest first.
    pub fn replace(&mut self, segments: impl IntoIterator<Item = Segment>) {
        while let Some(&id) = self.segments.keys().next() {
            self.remove(id);
        }
        for segment in segments {
            self.put(self.next_id, segment);
        }
        self.enforce_limits();
    }

    /// The segments, oldest first.
    pub fn segments(&self) -> &BTreeMap<SegmentId, Segment> {
        &self.segments
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> BTreeMap<SegmentId, Change> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Notes that the journal must write this segment again as a whole, or delete it.
    pub fn mark_replaced(&mut self, id: SegmentId) {
        if let Some(changes) = &mut self.changes {
            changes.insert(id, Change::Replaced);
        }
    }

    /// Drops the oldest outcomes, and then the oldest records, as long as what is left still reaches the limit.
    fn enforce_limits(&mut self) {
        while let Some((&id, oldest)) = self.segments.iter().find(|(_, segment)| segment.outcome_bytes() > 0)
            && self.outcome_bytes - oldest.outcome_bytes() >= OUTCOME_BYTES_MAX
        {
            let verdicts = oldest.without_outcomes();
            self.remove(id);
            self.put(id, verdicts);
        }
        while let Some((&id, oldest)) = self.segments.first_key_value()
            && self.record_count - oldest.record_count() >= RECORDS_MAX
        {
            self.remove(id);
        }
    }

    /// Adds a sealed segment under an unused ID.
    fn put(&mut self, id: SegmentId, segment: Segment) {
        self.next_id = self.next_id.max(id.saturating_add(1));
        self.next_expiry_ns = self.next_expiry_ns.min(segment.last_expiry_ns());
        self.record_count += segment.record_count();
        self.outcome_bytes += segment.outcome_bytes();
        self.segments.insert(id, segment);
        self.mark_replaced(id);
    }

    fn remove(&mut self, id: SegmentId) {
        let Some(segment) = self.segments.remove(&id) else { return };
        self.open.retain(|_, open| *open != id);
        self.record_count -= segment.record_count();
        self.outcome_bytes -= segment.outcome_bytes();
        self.mark_replaced(id);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::segment::{BYTES_MAX, decode_records};
    use super::*;

    pub const TTL_NS: u64 = 1000;

    /// The record of a command that was applied at cluster time 0.
    pub fn record(key: u128, index: u64, outcome: &[u8]) -> Record<'_> {
        Record { key, index, expiry_ns: TTL_NS, request: [key as u8; 16], is_accepted: index % 2 == 1, outcome }
    }

    #[test]
    fn s6_a_retry_never_gets_the_outcome_of_another_use_of_its_key() {
        let mut store = Store::default();
        let first = record(7, 10, b"first");
        store.insert(&first, TTL_NS);
        assert_eq!(store.find(7, 11, TTL_NS - 1), Some(first));
        assert_eq!(store.find(7, 21, TTL_NS), None, "a command that the store lacks may have used the key again");
        let second = Record { expiry_ns: 2 * TTL_NS, ..record(7, 20, b"second") };
        store.insert(&second, TTL_NS);
        assert_eq!((store.find(7, 11, TTL_NS), store.find(7, 21, TTL_NS)), (None, Some(second)));
        assert_eq!(store.find(7 + (1 << 32), 21, TTL_NS), None, "the index has only the low bits of a key");
    }

    #[test]
    fn the_newest_outcomes_are_kept_and_older_records_keep_their_verdicts() {
        let mut store = Store::default();
        let outcome = vec![1; 64 << 10];
        for number in 0..2000 {
            store.insert(&record(number.into(), number, &outcome), TTL_NS);
            assert!(store.outcome_bytes <= OUTCOME_BYTES_MAX + 2 * BYTES_MAX);
        }
        assert_eq!(store.find(1, 2000, 0), Some(record(1, 1, &[])));
        for number in 2000 - (OUTCOME_BYTES_MAX / outcome.len()) as u64..2000 {
            assert_eq!(store.find(number.into(), 2000, 0), Some(record(number.into(), number, &outcome)));
        }
    }

    #[test]
    fn the_number_of_records_is_bounded_and_covers_all_keys_of_a_log() {
        let mut store = Store::default();
        let count = RECORDS_MAX as u64 + 10_000;
        for number in 0..count {
            store.insert(&record(number.into(), number, &[]), TTL_NS);
        }
        assert!(store.record_count < RECORDS_MAX + 8192);
        assert_eq!(store.find(0, count, 0), None);
        assert!(store.find(u128::from(count) - KEYS_MAX as u128, count, 0).is_some());
    }

    #[test]
    fn records_expire_with_their_keys_even_beside_a_long_lived_one() {
        let mut store = Store::default();
        let lasting = Record { expiry_ns: 100 * TTL_NS, ..record(1, 1, b"lasting") };
        store.insert(&lasting, 100 * TTL_NS);
        store.insert(&record(2, 2, b"brief"), TTL_NS);
        store.expire(TTL_NS);
        assert_eq!((store.record_count, store.find(1, 3, TTL_NS)), (1, Some(lasting)));
        store.expire(100 * TTL_NS);
        assert_eq!((store.segments.len(), store.open.len(), store.outcome_bytes), (0, 0, 0));
    }

    #[test]
    fn a_segment_that_is_cut_anywhere_gives_only_its_complete_records() {
        let records = [record(1, 1, b"one"), record(2, 2, b"")];
        let segment = Segment::sealed(records);
        for length in 0..=segment.bytes().len() {
            let read = decode_records(&segment.bytes()[..length]).collect::<Vec<_>>();
            assert!(records.starts_with(&read));
            assert_eq!(read.len() == 2, length == segment.bytes().len());
        }
    }
}
