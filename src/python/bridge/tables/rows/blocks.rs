//! `Blocks`: a long sequence in small pieces, so that no change moves or copies all of it.

use std::collections::VecDeque;
use std::sync::Arc;

/// Copying a block takes microseconds, and a million items have some thousand blocks.
pub const BLOCK_ITEMS_MAX: usize = 256;

/// Consecutive items. A snapshot shares them until they change.
#[derive(Clone)]
pub struct Block<T, Cache> {
    /// No item of this block has a lower place, and all items of earlier blocks have.
    pub start: i64,
    pub items: Arc<Vec<T>>,
    /// Computed from the items, and reset when they change.
    pub cache: Cache,
}

impl<T: Clone, Cache: Default> Block<T, Cache> {
    pub fn new(start: i64, items: Vec<T>) -> Self {
        Self { start, items: Arc::new(items), cache: Cache::default() }
    }

    pub fn items_mut(&mut self) -> &mut Vec<T> {
        self.cache = Cache::default();
        Arc::make_mut(&mut self.items)
    }
}

/// Items with ascending *places*. No block is empty.
#[derive(Clone)]
pub struct Blocks<T, Cache>(pub VecDeque<Block<T, Cache>>);

impl<T, Cache> Default for Blocks<T, Cache> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: Clone, Cache: Default> Blocks<T, Cache> {
    /// The index of the block to which `place` belongs; 0 if it is before all.
    pub fn index_of(&self, place: i64) -> usize {
        self.0.partition_point(|block| block.start <= place).saturating_sub(1)
    }

    /// Adds an item whose place is after all others.
    pub fn push(&mut self, place: i64, item: T) {
        match self.0.back_mut().filter(|last| last.items.len() < BLOCK_ITEMS_MAX) {
            Some(last) => last.items_mut().push(item),
            None => self.0.push_back(Block::new(place, vec![item])),
        }
    }

    /// Frees what a block no longer needs after a removal, and merges it with a neighbour if both are small.
    pub fn compact(&mut self, index: usize) {
        let items = self.0[index].items_mut();
        if items.is_empty() {
            self.0.remove(index);
            return;
        }
        if 2 * items.len() < items.capacity() {
            items.shrink_to(items.len() * 3 / 2);
        }
        let length = |index: usize| self.0.get(index).map_or(BLOCK_ITEMS_MAX, |block| block.items.len());
        let is_small_pair = |left: &usize| length(*left) + length(left + 1) <= BLOCK_ITEMS_MAX / 2;
        let Some(left) = (index.saturating_sub(1)..=index).find(is_small_pair) else { return };
        if let Some(right) = self.0.remove(left + 1) {
            self.0[left].items_mut().extend(Arc::unwrap_or_clone(right.items));
        }
    }

    /// The present items, each with the start of its block plus its offset there. Each block is released once it has
    /// been read.
    pub fn snapshot(&self) -> impl Iterator<Item = (i64, T)> + use<T, Cache> {
        let shared: Vec<_> = self.0.iter().map(|block| (block.start, block.items.clone())).collect();
        shared.into_iter().flat_map(|(start, items)| (start..).zip(Arc::unwrap_or_clone(items)))
    }
}
