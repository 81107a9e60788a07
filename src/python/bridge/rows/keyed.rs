//! `Keyed`: rows in the order of their insertion, with a sorted index of their keys.

use std::collections::btree_map::{Entry, Range};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::blocks::Blocks;
use super::counts::{Counts, RUN_KEYS};
use super::digest::{checksum, Digest};
use super::key::Key;
use super::packed::Packed;

#[derive(Clone)]
pub struct Row {
    /// How many rows were added before this one.
    pub place: i64,
    pub key: Key,
    pub value: Packed,
}

#[derive(Clone, Default)]
pub struct Keyed {
    pub blocks: Blocks<Row>,
    /// A tree, because a hash table has no order, and moves all its keys when it grows.
    places: BTreeMap<Key, i64>,
    next_place: i64,
    /// Kept from the first large count on.
    counts: Option<Box<Counts>>,
    /// For `Deadlines`: the rows whose values are floats, by these.
    pub times: Option<BTreeSet<(Time, Key)>>,
    pub digest: Digest,
    /// Bytes of the keys, as text, and of the values.
    pub bytes: usize,
}

impl Keyed {
    pub fn len(&self) -> usize {
        self.places.len()
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.places.contains_key(key)
    }

    pub fn get(&self, key: &Key) -> Option<&Packed> {
        Some(&self.row_at(*self.places.get(key)?).value)
    }

    /// Returns whether the key is new.
    pub fn set(&mut self, key: Key, value: Packed) -> bool {
        let before = match self.places.entry(key.clone()) {
            Entry::Occupied(entry) => {
                let place = *entry.get();
                let (block, offset) = self.locate(place);
                Some(std::mem::replace(&mut self.blocks.0[block].items_mut()[offset].value, value.clone()))
            }
            Entry::Vacant(entry) => {
                let place = *entry.insert(self.next_place);
                self.next_place += 1;
                self.blocks.push(place, Row { place, key: key.clone(), value: value.clone() });
                if let Some(counts) = &mut self.counts {
                    counts.add(&self.places, &key);
                }
                None
            }
        };
        self.record(&key, before.as_deref(), Some(&value));
        before.is_none()
    }

    /// Returns whether the key was there.
    pub fn remove(&mut self, key: &Key) -> bool {
        let Some(place) = self.places.remove(key) else { return false };
        let (block, offset) = self.locate(place);
        let row = self.blocks.0[block].items_mut().remove(offset);
        self.blocks.compact(block);
        if let Some(counts) = &mut self.counts {
            counts.remove(&self.places, key);
        }
        self.record(key, Some(&row.value), None);
        true
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &Row> {
        self.blocks.0.iter().rev().flat_map(|block| block.items.iter().rev())
    }

    /// The rows from `place` on, the oldest first.
    pub fn rows_from(&self, place: i64) -> impl Iterator<Item = &Row> {
        let (block, offset) = self.locate(place);
        self.blocks.0.range(block..).flat_map(|block| block.items.iter()).skip(offset)
    }

    /// The keys that begin with `prefix` and lie strictly between the bounds, sorted, with their places.
    pub fn sorted(&self, prefix: &Key, above: Option<&Key>, below: Option<&Key>) -> Range<'_, Key, i64> {
        let (above, end_of_prefix) = (above.filter(|above| *above >= prefix), prefix.end_of_prefix());
        let end = below.filter(|below| **below < end_of_prefix).unwrap_or(&end_of_prefix);
        if above.unwrap_or(prefix) >= end {
            return Range::default();
        }
        self.places.range::<Key, _>((above.map_or(Bound::Included(prefix), Bound::Excluded), Bound::Excluded(end)))
    }

    /// How many keys begin with `prefix`.
    pub fn count(&mut self, prefix: &Key) -> usize {
        if prefix.size_bytes() == 0 {
            return self.len();
        }
        match self.sorted(prefix, None, None).take(RUN_KEYS).count() {
            RUN_KEYS => {
                self.counts.get_or_insert_with(|| Box::new(Counts::of(&self.places))).under(&self.places, prefix)
            }
            few => few,
        }
    }

    pub fn place(&self, key: &Key) -> Option<i64> {
        self.places.get(key).copied()
    }

    /// The rows whose keys begin with `prefix`, the oldest first.
    pub fn under(&self, prefix: &Key) -> impl Iterator<Item = &Row> {
        let mut places: Vec<i64> = self.sorted(prefix, None, None).map(|(_, place)| *place).collect();
        places.sort_unstable();
        places.into_iter().map(|place| self.row_at(place))
    }

    /// Keeps [`Self::times`] from now on.
    pub fn index_times(&mut self) {
        if self.times.is_none() {
            let times = self.rows_from(0).filter_map(|row| Some((Time::of(&row.value)?, row.key.clone())));
            self.times = Some(times.collect());
        }
    }

    fn row_at(&self, place: i64) -> &Row {
        let (block, offset) = self.locate(place);
        &self.blocks.0[block].items[offset]
    }

    /// The block of `place`, and how many rows precede it there.
    fn locate(&self, place: i64) -> (usize, usize) {
        let index = self.blocks.index_of(place);
        let Some(block) = self.blocks.0.get(index) else { return (0, 0) };
        let offset_without_gaps = place.wrapping_sub(block.start) as usize;
        match block.items.get(offset_without_gaps) {
            Some(row) if row.place == place => (index, offset_without_gaps),
            _ => (index, block.items.partition_point(|row| row.place < place)),
        }
    }

    /// Updates the digest, the size and the times for a changed row.
    fn record(&mut self, key: &Key, before: Option<&[u8]>, after: Option<&[u8]>) {
        let (number, key_bytes) = key.row_number();
        let checksum = |value: Option<&[u8]>| value.map_or(number, |value| checksum(number, value));
        self.digest.change(number, checksum(before), checksum(after));
        let bytes = |value: Option<&[u8]>| value.map_or(0, |value| key_bytes + value.len());
        self.bytes = self.bytes + bytes(after) - bytes(before);
        if let Some(times) = &mut self.times {
            // A renewed row keeps its first copy of a long key.
            let former = before.and_then(Time::of).and_then(|time| times.take(&(time, key.clone())));
            if let Some(time) = after.and_then(Time::of) {
                times.insert((time, former.map_or_else(|| key.clone(), |(_, key)| key)));
            }
        }
    }
}

/// A float as an integer with the same order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(i64);

impl Time {
    /// `None` unless `value` is a float in MessagePack.
    fn of(value: &[u8]) -> Option<Self> {
        let [0xCB, bits @ ..] = value else { return None };
        Some(Self(mirror_negative(i64::from_be_bytes(bits.try_into().ok()?))))
    }

    pub fn seconds(self) -> f64 {
        f64::from_bits(mirror_negative(self.0) as u64)
    }
}

/// The bits of negative floats grow with their magnitude. This reverses their order, and is its own inverse.
fn mirror_negative(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}
