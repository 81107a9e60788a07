//! `Page`: some rows side by side in one buffer, so that a short row needs no allocation and no pointer.
//!
//! An `offset` is the index of a row in its page, not a position in bytes. A row's `number` is an integer that the page
//! stores for its user, such as the row's position in the order of insertion, or a time. The user also keeps the rows
//! sorted.

use std::ops::Range;
use std::sync::Arc;

use super::key::Key;
use super::packed::Packed;

/// A change moves half of a page, and the first one during a snapshot copies all of it.
pub const PAGE_ROWS_MAX: usize = 128;

/// Longer keys and values stay outside, where indexes and snapshots share them. `ROW_BYTES` in
/// `python/aioraft/_binding/_memory/_budget.py` depends on these numbers.
const KEY_BYTES_MAX: usize = 48;
const VALUE_BYTES_MAX: usize = 104;

const _: () = assert!(PAGE_ROWS_MAX * (KEY_BYTES_MAX + VALUE_BYTES_MAX) <= u16::MAX as usize);

/// A row has a number, a key and a value. A page must not get more than [`PAGE_ROWS_MAX`] of them.
#[derive(Clone, Default)]
pub struct Page {
    heads: Vec<Head>,
    /// The key and the value of each row, unless they are long.
    bytes: Vec<u8>,
    /// By the offset of the row. Those beyond its end have nothing outside.
    outside: Vec<Outside>,
}

/// A row's number, and its part of `Page::bytes`: the key from `start` on, then the value. One that is outside has no
/// bytes there.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct Head {
    number: i64,
    start: u16,
    key_bytes: u8,
    value_bytes: u8,
}

#[derive(Clone, Default)]
struct Outside {
    key: Option<Arc<[u8]>>,
    value: Option<Arc<[u8]>>,
}

impl Page {
    pub fn len(&self) -> usize {
        self.heads.len()
    }

    pub fn row(&self, offset: usize) -> Row<'_> {
        Row { page: self, offset }
    }

    /// Inserts a row before the one at `offset`. The page must not be full.
    pub fn insert(&mut self, offset: usize, number: i64, key: &Key, value: &Packed) {
        let (key, long_key) = inside_or_outside(key.packed(), KEY_BYTES_MAX);
        let (value, long_value) = inside_or_outside(value, VALUE_BYTES_MAX);
        if long_key.is_some() || long_value.is_some() || offset < self.outside.len() {
            self.pad_outside(offset);
            reserve(&mut self.outside, 1);
            self.outside.insert(offset, Outside { key: long_key, value: long_value });
        }
        let start = self.start_of(offset);
        let (for_key, for_value) = self.resize(start..start, key.len() + value.len(), offset).split_at_mut(key.len());
        for_key.copy_from_slice(key);
        for_value.copy_from_slice(value);
        let head = Head { number, start: start as u16, key_bytes: key.len() as u8, value_bytes: value.len() as u8 };
        reserve(&mut self.heads, 1);
        self.heads.insert(offset, head);
    }

    /// Replaces the value of the row at `offset`. The old or the new one may be long, and so lie in `outside`.
    pub fn set_value(&mut self, offset: usize, value: &Packed) {
        let (value, long_value) = inside_or_outside(value, VALUE_BYTES_MAX);
        if long_value.is_some() || offset < self.outside.len() {
            self.pad_outside(offset + 1);
            self.outside[offset].value = long_value;
        }
        self.resize(self.heads[offset].value(), value.len(), offset + 1).copy_from_slice(value);
        self.heads[offset].value_bytes = value.len() as u8;
    }

    pub fn remove(&mut self, offset: usize) {
        let head = self.heads.remove(offset);
        self.resize(head.key().start..head.value().end, 0, offset);
        if offset < self.outside.len() {
            self.outside.remove(offset);
        }
        release(&mut self.heads);
        release(&mut self.outside);
    }

    /// Returns the rows from `offset` on, and leaves no spare capacity.
    pub fn split_off(&mut self, offset: usize) -> Self {
        let start = self.start_of(offset);
        let mut later = Self {
            heads: self.heads.split_off(offset),
            bytes: self.bytes.split_off(start),
            outside: self.outside.split_off(offset.min(self.outside.len())),
        };
        later.heads.iter_mut().for_each(|head| head.start -= start as u16);
        // A clone of a `Vec` has no spare capacity.
        *self = self.clone();
        later
    }

    /// Adds the rows of `later` at the end. Together the two must fit into one page.
    pub fn append(&mut self, later: &Self) {
        for row in (0..later.len()).map(|offset| later.row(offset)) {
            self.insert(self.len(), row.number(), &row.to_key(), &row.to_value());
        }
    }

    /// Where the row at `offset` begins in `bytes`; the end of `bytes` if it is after the last row.
    fn start_of(&self, offset: usize) -> usize {
        self.heads.get(offset).map_or(self.bytes.len(), |head| head.key().start)
    }

    /// Extends `outside` with empty items to at least `length`.
    fn pad_outside(&mut self, length: usize) {
        if let Some(lacking) = length.checked_sub(self.outside.len()) {
            reserve(&mut self.outside, lacking);
            self.outside.resize_with(length, Outside::default);
        }
    }

    /// Gives a part of the buffer another length, and returns it. The rows from the offset `following` on lie after it.
    fn resize(&mut self, part: Range<usize>, length: usize, following: usize) -> &mut [u8] {
        let end = part.start + length;
        let total = self.bytes.len();
        if end != part.end {
            let growth = end.saturating_sub(part.end);
            reserve(&mut self.bytes, growth);
            self.bytes.resize(total + growth, 0);
            self.bytes.copy_within(part.end..total, end);
            self.bytes.truncate(total + end - part.end);
            release(&mut self.bytes);
            for head in &mut self.heads[following..] {
                head.start = (usize::from(head.start) + end - part.end) as u16;
            }
        }
        &mut self.bytes[part.start..end]
    }
}

impl Head {
    fn key(self) -> Range<usize> {
        usize::from(self.start)..usize::from(self.start) + usize::from(self.key_bytes)
    }

    fn value(self) -> Range<usize> {
        self.key().end..self.key().end + usize::from(self.value_bytes)
    }
}

#[derive(Clone, Copy)]
pub struct Row<'a> {
    page: &'a Page,
    offset: usize,
}

impl<'a> Row<'a> {
    #[inline]
    pub fn number(self) -> i64 {
        self.head().number
    }

    #[inline]
    pub fn key(self) -> &'a [u8] {
        self.long_key().map_or_else(|| &self.page.bytes[self.head().key()], Arc::as_ref)
    }

    pub fn value(self) -> &'a [u8] {
        self.long_value().map_or_else(|| &self.page.bytes[self.head().value()], Arc::as_ref)
    }

    /// A long key is shared, not copied.
    pub fn to_key(self) -> Key {
        Key::of_stored(self.long_key().cloned().map_or_else(|| self.key().into(), Packed::Long))
    }

    /// A long value is shared, not copied.
    pub fn to_value(self) -> Packed {
        self.long_value().cloned().map_or_else(|| self.value().into(), Packed::Long)
    }

    #[inline]
    fn head(self) -> Head {
        self.page.heads[self.offset]
    }

    #[inline]
    fn long_key(self) -> Option<&'a Arc<[u8]>> {
        self.page.outside.get(self.offset)?.key.as_ref()
    }

    fn long_value(self) -> Option<&'a Arc<[u8]>> {
        self.page.outside.get(self.offset)?.value.as_ref()
    }
}

/// Returns what to copy into the page's buffer, and what to share outside of it. At most one of them has content.
fn inside_or_outside(bytes: &Packed, inside_max: usize) -> (&[u8], Option<Arc<[u8]>>) {
    match bytes {
        Packed::Long(long) if long.len() > inside_max => (&[], Some(long.clone())),
        short => (short, None),
    }
}

/// Grows by a quarter, where `Vec` would double.
fn reserve<T>(items: &mut Vec<T>, more: usize) {
    if items.len() + more > items.capacity() {
        items.reserve_exact(more + items.len() / 4);
    }
}

/// Frees the spare capacity once it is more than a third.
fn release<T>(items: &mut Vec<T>) {
    if 3 * items.len() < 2 * items.capacity() {
        items.shrink_to_fit();
    }
}
