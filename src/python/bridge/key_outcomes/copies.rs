//! `Copies`: the newest results with their own classes, for retries in this process.

use std::collections::VecDeque;

/// The memory for the copies of one log. Beyond it, the oldest are dropped.
const BYTES_MAX: usize = 16 << 20;

/// The memory for one copy, besides its pickle.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
struct Copy {
    index: u64,
    expiry_ns: u64,
    pickle: Box<[u8]>,
}

/// Pickles of results, by the qualified indexes of their commands. They are never stored or sent.
#[derive(Debug, Default)]
pub struct Copies {
    oldest_first: VecDeque<Copy>,
    bytes: usize,
}

impl Copies {
    /// Adds the result of the command at `index`, whose key expires at this cluster time.
    pub fn insert(&mut self, index: u64, expiry_ns: u64, pickle: &[u8]) {
        // An entry whose transaction was rolled back is applied again.
        while let Some(undone) = self.oldest_first.pop_back_if(|copy| copy.index >= index) {
            self.bytes -= undone.pickle.len() + OVERHEAD_BYTES;
        }
        self.bytes += pickle.len() + OVERHEAD_BYTES;
        self.oldest_first.push_back(Copy { index, expiry_ns, pickle: pickle.into() });
        while self.bytes > BYTES_MAX {
            self.drop_oldest();
        }
    }

    /// The result of the command at `index`.
    pub fn get(&self, index: u64) -> Option<&[u8]> {
        let position = self.oldest_first.binary_search_by_key(&index, |copy| copy.index).ok()?;
        Some(&self.oldest_first[position].pickle)
    }

    /// Drops the oldest copies as long as their keys have expired at this cluster time.
    pub fn expire(&mut self, now_ns: u64) {
        while self.oldest_first.front().is_some_and(|oldest| oldest.expiry_ns <= now_ns) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        self.bytes -= self.oldest_first.pop_front().map_or(0, |oldest| oldest.pickle.len() + OVERHEAD_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_limit_the_oldest_copies_are_dropped() {
        let mut copies = Copies::default();
        for index in 1..=20 {
            copies.insert(index, 100, &vec![0; (1 << 20) - OVERHEAD_BYTES]);
        }
        assert!((1..=20).filter(|index| copies.get(*index).is_some()).eq(5..=20));
        copies.expire(100);
        assert_eq!((copies.oldest_first.len(), copies.bytes), (0, 0));
    }
}
