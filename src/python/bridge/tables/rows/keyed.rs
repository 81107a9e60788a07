//! `Keyed`: rows in the order of their insertion, with a sorted index of their keys.
//!
//! `Pages<R>` holds rows sorted by `R`: their number, their key, or both. Each row has a number, a key and a value. An
//! `offset` is a row's index in its page.

use std::sync::Arc;

use super::digest::{Digest, checksum};
use super::key::Key;
use super::packed::Packed;
use super::page::{Page, Row};
use super::pages::Pages;

#[derive(Clone, Default)]
pub struct Keyed {
    /// The number of a row is its *place*: how many rows were added before it.
    rows: Pages<i64>,
    /// The same without the values.
    places: Pages<Key>,
    next_place: i64,
    pub summary: Summary,
}

/// What follows from the rows.
#[derive(Clone, Default)]
pub struct Summary {
    pub rows: usize,
    /// Bytes of the keys, as text, and of the values.
    pub bytes: usize,
    pub digest: Digest,
    /// For `Deadlines`: the keys whose values are floats, with these as their numbers.
    times: Option<Pages<(i64, Key)>>,
}

impl Keyed {
    /// Returns an empty table, which indexes its times if this one does.
    pub fn emptied(&self) -> Self {
        let times = self.summary.times.as_ref().map(|_| Pages::default());
        Self { summary: Summary { times, ..Summary::default() }, ..Self::default() }
    }

    pub fn place(&self, key: &Key) -> Option<i64> {
        self.places.get(key).map(Row::number)
    }

    pub fn get(&self, key: &Key) -> Option<&[u8]> {
        self.rows.get(&self.place(key)?).map(Row::value)
    }

    /// Stores a value, and returns whether the key is new. An existing key keeps its place.
    pub fn set(&mut self, key: &Key, value: &Packed) -> bool {
        // `add` returns the place of a key that exists already, and `None` if it has added the key.
        let Some(place) = self.places.add(key, self.next_place, key, &Packed::EMPTY) else {
            self.rows.add(&self.next_place, self.next_place, key, value);
            self.next_place += 1;
            self.summary.change(key, None, Some(value));
            return true;
        };
        if let Some((page, offset)) = self.rows.find_mut(&place) {
            self.summary.change(key, Some(page.row(offset).value()), Some(value));
            page.set_value(offset, value);
        }
        false
    }

    /// Returns whether the key was there.
    pub fn remove(&mut self, key: &Key) -> bool {
        let Some(place) = self.places.remove(key, |row| row.number()) else { return false };
        self.rows.remove(&place, |row| self.summary.change(key, Some(row.value()), None));
        true
    }

    /// The rows from `place` on, the oldest first.
    pub fn rows_from(&self, place: i64) -> impl DoubleEndedIterator<Item = Row<'_>> {
        self.rows.between(place, i64::MAX)
    }

    /// The keys that begin with `prefix` and lie strictly between the bounds, sorted, with their places.
    pub fn sorted(
        &self,
        prefix: Key,
        above: Option<Key>,
        below: Option<Key>,
    ) -> impl DoubleEndedIterator<Item = Row<'_>> {
        // `between` includes its start. A key followed by a zero byte is the lowest bound above that key.
        let end = below.into_iter().fold(prefix.end_of_prefix(), Key::min);
        self.places.between(above.iter().map(|key| key.followed_by(b"\0")).fold(prefix, Key::max), end)
    }

    /// How many keys begin with `prefix`.
    pub fn count(&self, prefix: &Key) -> usize {
        match prefix.size_bytes() {
            0 => self.summary.rows,
            _ => self.places.count(prefix, &prefix.end_of_prefix()),
        }
    }

    /// The present rows, the oldest first. Each page is released once it has been read.
    pub fn snapshot(&self) -> impl Iterator<Item = (Key, Packed)> + use<> {
        let shared: Vec<_> = self.rows.pages().cloned().collect();
        shared.into_iter().flat_map(|page| (0..page.len()).map(move |offset| copy_row(&page, offset)))
    }

    /// The same for the keys that begin with `prefix`.
    pub fn under(&self, prefix: Key) -> impl ExactSizeIterator<Item = (Key, Packed)> + use<> {
        let mut places: Vec<i64> = self.sorted(prefix, None, None).map(Row::number).collect();
        places.sort_unstable();
        let found = places.iter().filter_map(|place| self.rows.find(place));
        let shared: Vec<_> = found.map(|(page, offset)| (Arc::clone(page), offset)).collect();
        shared.into_iter().map(|(page, offset)| copy_row(&page, offset))
    }

    /// Keeps [`Self::times`] from now on.
    pub fn index_times(&mut self) {
        if self.summary.times.is_none() {
            let times = self.summary.times.insert(Pages::default());
            self.rows.rows().for_each(|row| add_time(times, &row.to_key(), row.value()));
        }
    }

    /// The values that are floats, each with a row that has its key. The earliest is first.
    pub fn times(&self) -> impl Iterator<Item = (f64, Row<'_>)> {
        let rows = self.summary.times.iter().flat_map(Pages::rows);
        rows.map(|row| (f64::from_bits(mirror_negative(row.number()) as u64), row))
    }
}

impl Summary {
    /// Accounts for a change of the value of `key`. `None` means that the row is missing.
    fn change(&mut self, key: &Key, before: Option<&[u8]>, after: Option<&[u8]>) {
        // This number is the CRC of the key. In the digest it also stands for the checksum of a missing row.
        let (number, key_bytes) = key.row_number();
        let checksum = |value: Option<&[u8]>| value.map_or(number, |value| checksum(number, value));
        self.digest.change(number, checksum(before), checksum(after));
        let bytes = |value: Option<&[u8]>| value.map_or(0, |value| key_bytes + value.len());
        self.bytes = self.bytes + bytes(after) - bytes(before);
        self.rows = self.rows + usize::from(after.is_some()) - usize::from(before.is_some());
        if let Some(times) = &mut self.times {
            // A renewed row keeps its first copy of a long key.
            let previous =
                before.and_then(time_in).and_then(|time| times.remove(&(time, key.clone()), |row| row.to_key()));
            add_time(times, previous.as_ref().unwrap_or(key), after.unwrap_or_default());
        }
    }
}

fn copy_row(page: &Page, offset: usize) -> (Key, Packed) {
    (page.row(offset).to_key(), page.row(offset).to_value())
}

fn add_time(times: &mut Pages<(i64, Key)>, key: &Key, value: &[u8]) {
    if let Some(time) = time_in(value) {
        times.add(&(time, key.clone()), time, key, &Packed::EMPTY);
    }
}

/// A float in MessagePack, as an integer with the same order. `None` for any other value.
fn time_in(value: &[u8]) -> Option<i64> {
    let [0xCB, bits @ ..] = value else { return None };
    Some(mirror_negative(i64::from_be_bytes(bits.try_into().ok()?)))
}

/// The bits of negative floats grow with their magnitude. This reverses their order, and is its own inverse.
fn mirror_negative(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}
