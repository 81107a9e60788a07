//! `Pages`: any number of sorted rows. No change moves more than a page of them, as a hash table would when it grows.
//!
//! A row has a number, a key and a value. Its *rank* is what it is sorted by: the number, the key, or both. An `offset`
//! is a row's index in its page.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::key::Key;
use super::packed::Packed;
use super::page::{PAGE_ROWS_MAX, Page, Row};

/// Two neighbouring pages with so few rows each become one.
const FEW_ROWS: usize = PAGE_ROWS_MAX / 8;

/// What rows are sorted by.
pub trait Rank: Ord + Clone {
    fn lowest() -> Self;
    fn of(row: Row<'_>) -> Self;
    /// The same as `Self::of(row).cmp(self)`, without a copy.
    fn order_of(&self, row: Row<'_>) -> Ordering;

    /// As `binary_search` of a slice.
    fn search(&self, page: &Page) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = page.len();
        while low < high {
            let middle = (low + high) / 2;
            match self.order_of(page.row(middle)) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// How many rows of `page` have a lower rank.
    fn rows_below(&self, page: &Page) -> usize {
        self.search(page).unwrap_or_else(|offset| offset)
    }
}

/// By their numbers.
impl Rank for i64 {
    fn lowest() -> Self {
        Self::MIN
    }

    fn of(row: Row<'_>) -> Self {
        row.number()
    }

    fn order_of(&self, row: Row<'_>) -> Ordering {
        row.number().cmp(self)
    }
}

impl Rank for Key {
    fn lowest() -> Self {
        Self::empty()
    }

    fn of(row: Row<'_>) -> Self {
        row.to_key()
    }

    fn order_of(&self, row: Row<'_>) -> Ordering {
        row.key().cmp(self.packed())
    }
}

impl Rank for (i64, Key) {
    fn lowest() -> Self {
        (i64::MIN, Key::empty())
    }

    fn of(row: Row<'_>) -> Self {
        (row.number(), row.to_key())
    }

    fn order_of(&self, row: Row<'_>) -> Ordering {
        self.0.order_of(row).then_with(|| self.1.order_of(row))
    }
}

/// Each page by its *bound*: no row of the page is below that, and all earlier rows are. No page is empty. Clones
/// share the pages until they change.
#[derive(Clone)]
pub struct Pages<R>(BTreeMap<R, Arc<Page>>);

impl<R> Default for Pages<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Rank> Pages<R> {
    pub fn get(&self, rank: &R) -> Option<Row<'_>> {
        self.find(rank).map(|(page, offset)| page.row(offset))
    }

    /// The page of a row, and its offset there.
    pub fn find(&self, rank: &R) -> Option<(&Arc<Page>, usize)> {
        let (_, page) = self.0.range(..=rank).next_back()?;
        Some((page, rank.search(page).ok()?))
    }

    /// As `find`, to change the row's value.
    pub fn find_mut(&mut self, rank: &R) -> Option<(&mut Page, usize)> {
        let (_, page) = self.0.range_mut(..=rank).next_back()?;
        let offset = rank.search(page).ok()?;
        Some((Arc::make_mut(page), offset))
    }

    /// Adds a row that has this rank. If there is one already, it stays, and its number is returned.
    pub fn add(&mut self, rank: &R, number: i64, key: &Key, value: &Packed) -> Option<i64> {
        loop {
            let Some((_, page)) = self.0.range_mut(..=rank).next_back() else {
                // The rank is below all bounds, or there is no page yet. The first page gets the lowest bound.
                let first = self.0.pop_first().map(|(_, page)| page).unwrap_or_default();
                self.0.insert(R::lowest(), first);
                continue;
            };
            match rank.search(page) {
                Ok(offset) => return Some(page.row(offset).number()),
                Err(offset) if page.len() < PAGE_ROWS_MAX => {
                    Arc::make_mut(page).insert(offset, number, key, value);
                    return None;
                }
                Err(offset) => {
                    // Rows that arrive in their order leave nearly full pages behind.
                    let moved = if offset == PAGE_ROWS_MAX { 2 * FEW_ROWS } else { PAGE_ROWS_MAX / 2 };
                    let later = Arc::make_mut(page).split_off(PAGE_ROWS_MAX - moved);
                    self.0.insert(R::of(later.row(0)), Arc::new(later));
                }
            }
        }
    }

    /// Removes a row, and returns what `read` has made of it.
    pub fn remove<T>(&mut self, rank: &R, read: impl FnOnce(Row<'_>) -> T) -> Option<T> {
        let (bound, page) = self.0.range_mut(..=rank).next_back()?;
        let offset = rank.search(page).ok()?;
        let result = read(page.row(offset));
        Arc::make_mut(page).remove(offset);
        let bound = bound.clone();
        match page.len() {
            0 => drop(self.0.remove(&bound)),
            FEW_ROWS => self.merge(&bound),
            _ => {}
        }
        Some(result)
    }

    /// Joins a page and a neighbour that has few rows too.
    fn merge(&mut self, bound: &R) {
        let has_few = |(_, page): &(&R, &Arc<Page>)| page.len() <= FEW_ROWS;
        // Each candidate is the bound of the later page of a pair. That page is appended to the earlier one.
        let this = self.0.range(..bound).next_back().filter(has_few).map(|_| bound);
        let next = self.0.range(bound..).nth(1).filter(has_few).map(|(next, _)| next);
        let Some(second) = this.or(next).cloned() else { return };
        let mut pair = self.0.range_mut(..=&second).rev();
        if let Some((_, later)) = pair.next()
            && let Some((_, earlier)) = pair.next()
        {
            Arc::make_mut(earlier).append(later);
            self.0.remove(&second);
        }
    }

    pub fn pages(&self) -> impl DoubleEndedIterator<Item = &Arc<Page>> {
        self.0.values()
    }

    pub fn rows(&self) -> impl DoubleEndedIterator<Item = Row<'_>> {
        self.pages().flat_map(|page| (0..page.len()).map(|offset| page.row(offset)))
    }

    /// The rows from `start` on, and below `end`.
    pub fn between(&self, start: R, end: R) -> impl DoubleEndedIterator<Item = Row<'_>> {
        self.pages_between(&start, &end)
            .flat_map(move |page| (start.rows_below(page)..end.rows_below(page)).map(|offset| page.row(offset)))
    }

    /// How many rows `between` returns. Only the first and the last page are searched.
    pub fn count(&self, start: &R, end: &R) -> usize {
        let mut pages = self.pages_between(start, end);
        let outer = [pages.next(), pages.next_back()].into_iter().flatten();
        outer.map(|page| end.rows_below(page) - start.rows_below(page)).chain(pages.map(|page| page.len())).sum()
    }

    /// The pages that may have rows from `start` on and below `end`; none unless `start` is below `end`.
    fn pages_between<'a>(&'a self, start: &R, end: &R) -> impl DoubleEndedIterator<Item = &'a Page> + use<'a, R> {
        let first = self.0.range(..=start).next_back().map_or(start, |(bound, _)| bound);
        let pages = if start < end { self.0.range(first..end) } else { Default::default() };
        pages.map(|(_, page)| &**page)
    }
}
