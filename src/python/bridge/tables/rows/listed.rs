//! `Listed`: the rows of a `List`, whose keys are consecutive positions.
//!
//! An insertion or removal changes the keys of all items on one side. Snapshots and digests of every release have these
//! keys. Here they are not stored: only the start of each block changes, and its digest is computed again on demand.

use std::ops::Range;

use super::blocks::{BLOCK_ITEMS_MAX, Block, Blocks};
use super::digest::{Digest, checksum_by_crc, row_numbers_from, with_digits};
use super::packed::Packed;

/// No list gets this far from 0, so arithmetic on positions cannot overflow.
const POSITIONS: Range<i64> = i64::MIN / 2..i64::MAX / 2;

#[derive(Clone)]
pub struct Item {
    pub value: Packed,
    crc: u32,
}

impl From<&[u8]> for Item {
    fn from(value: &[u8]) -> Self {
        Self { value: value.into(), crc: crc32fast::hash(value) }
    }
}

#[derive(Clone, Default)]
pub struct Listed {
    pub blocks: Blocks<Item, Option<Digest>>,
    pub positions: Range<i64>,
    /// Bytes of the keys, as text, and of the values.
    pub bytes: usize,
}

impl Listed {
    pub fn len(&self) -> usize {
        (self.positions.end - self.positions.start) as usize
    }

    pub fn get(&self, position: i64) -> Option<&[u8]> {
        let (block, offset) = self.locate(position)?;
        Some(&self.blocks.0[block].items[offset].value)
    }

    /// Replaces an item, or adds one at an end. Returns whether it is new; `None` if it would leave a gap.
    pub fn set(&mut self, position: i64, value: &[u8]) -> Option<bool> {
        let Some((block, offset)) = self.locate(position) else {
            return self.insert(position, value, position < self.positions.start).map(|()| true);
        };
        let before = std::mem::replace(&mut self.blocks.0[block].items_mut()[offset], value.into());
        self.bytes = self.bytes + value.len() - before.value.len();
        Some(false)
    }

    /// Opens a slot at `position`, by moving the earlier items down or the later ones up. `None` if it would leave a
    /// gap.
    pub fn insert(&mut self, position: i64, value: &[u8], moves_earlier: bool) -> Option<()> {
        // `next` is the present position of the item before which the new one goes.
        let next = POSITIONS.contains(&position).then(|| position + i64::from(moves_earlier))?;
        if self.positions.is_empty() {
            self.positions = next..next;
        }
        let block = if next == self.positions.end {
            self.blocks.push(next, value.into());
            self.blocks.0.len() - 1
        } else {
            self.split_if_full(self.locate(next)?.0);
            let (block, offset) = self.locate(next)?;
            self.blocks.0[block].items_mut().insert(offset, value.into());
            block
        };
        self.bytes += value.len() + self.resize(block, moves_earlier, 1);
        Some(())
    }

    /// Closes the gap by moving the earlier items up, or the later ones down. `None` if there is no such item.
    pub fn remove(&mut self, position: i64, moves_earlier: bool) -> Option<()> {
        let (block, offset) = self.locate(position)?;
        let item = self.blocks.0[block].items_mut().remove(offset);
        self.bytes -= item.value.len() + self.resize(block, moves_earlier, -1);
        self.blocks.compact(block);
        Some(())
    }

    /// The first position of this value.
    pub fn find(&self, value: &[u8]) -> Option<i64> {
        let crc = crc32fast::hash(value);
        self.blocks.0.iter().find_map(|block| {
            let offset = block.items.iter().position(|item| item.crc == crc && *item.value == *value)?;
            Some(block.start + offset as i64)
        })
    }

    pub fn digest(&mut self) -> Digest {
        self.blocks.0.iter_mut().map(digest_of).fold(Digest::default(), |sum, digest| sum + digest)
    }

    /// Computes the digests of the blocks that were added at the ends, so that a restore leaves no long work behind.
    pub fn digest_ends(&mut self) {
        let is_computed_now = |block: &mut Block<_, Option<_>>| block.cache.is_none().then(|| digest_of(block));
        self.blocks.0.iter_mut().map_while(is_computed_now).for_each(drop);
        self.blocks.0.iter_mut().rev().map_while(is_computed_now).for_each(drop);
    }

    /// The index of the block that has `position`, and the item's index in it; `None` if the list has no such position.
    fn locate(&self, position: i64) -> Option<(usize, usize)> {
        let block = self.positions.contains(&position).then(|| self.blocks.index_of(position))?;
        Some((block, (position - self.blocks.0[block].start) as usize))
    }

    /// Halves the block at `index` if it has no space for another item.
    fn split_if_full(&mut self, index: usize) {
        const HALF: usize = BLOCK_ITEMS_MAX / 2;
        let block = &mut self.blocks.0[index];
        if block.items.len() == BLOCK_ITEMS_MAX {
            let later = Block::new(block.start + HALF as i64, block.items_mut().split_off(HALF));
            self.blocks.0.insert(index + 1, later);
        }
    }

    /// Moves one side after `block` has grown by 1 or -1. Returns the bytes of the key that has come or gone at that
    /// end.
    fn resize(&mut self, block: usize, moves_earlier: bool, growth: i64) -> usize {
        let (moved, edge, step) = match moves_earlier {
            true => (0..block + 1, &mut self.positions.start, -growth),
            false => (block + 1..self.blocks.0.len(), &mut self.positions.end, growth),
        };
        for block in self.blocks.0.range_mut(moved) {
            (block.start, block.cache) = (block.start + step, None);
        }
        let key = *edge + step.min(0);
        *edge += step;
        with_digits(key, <[u8]>::len)
    }
}

/// The part of the table's digest that this block's items make up, cached until the block changes or moves. A row's
/// `number` is the CRC of its key, and also stands for the checksum of a missing row.
fn digest_of(block: &mut Block<Item, Option<Digest>>) -> Digest {
    *block.cache.get_or_insert_with(|| {
        let mut digest = Digest::default();
        for (item, number) in block.items.iter().zip(row_numbers_from(block.start)) {
            digest.change(number, number, checksum_by_crc(number, item.crc, item.value.len()));
        }
        digest
    })
}
