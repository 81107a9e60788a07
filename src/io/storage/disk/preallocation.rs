//! Decides where zeros are written ahead of the log's end, so that the fsync of a small batch writes nothing but data.
//!
//! A preallocated block counts as unwritten until its first write. The fsync after that write must also commit the file's
//! metadata, which on ext4 with a journal takes three times as long as the data. With zeros ahead, one fsync does that
//! for many batches.
//!
//! Preallocated blocks read as zeros anyway. So the zeros change no byte of the file, whichever of them reach the disk.
//!
//! Linux may cache a step of zeros as one large page, and then counts all of it in a process's `write_bytes` for each small
//! batch. On ext4, the device still gets only the changed blocks. Writing the zeros block by block would correct the count,
//! but costs commands of 16 KiB 7 % of their rate.

use std::ops::Range;

/// A larger batch spends its time on its own bytes. Zeros would double them, and cost a third of the rate.
///
/// Single commands of 8 or 16 KiB are within this limit, although many of them wait for zeros. At 16 KiB, their
/// rate rises by two thirds with a journal, and by a fifth without one.
const SMALL_BATCH_BYTES_MAX: u64 = 48 << 10;

/// Fewer zeros than this would serve too few batches.
const STEP_BYTES_MIN: u64 = 16 << 10;

/// The batch that is synced together with the zeros waits for them. Larger steps raise the slowest percent of latencies.
const STEP_BYTES_MAX: u64 = 128 << 10;

/// The zeros end with a block of the file system, whose size divides this one on common systems.
const BLOCK_BYTES: u64 = 4 << 10;

/// The source of the zeros, for the longest range that [`ZerosAhead::after_batch`] returns.
pub(super) static ZEROS: [u8; STEP_BYTES_MAX as usize] = [0; STEP_BYTES_MAX as usize];

/// The zeros of one file.
#[derive(Debug, Default)]
pub(super) struct ZerosAhead {
    /// Where the last zeros end.
    end: u64,
    /// The bytes of the batches since the last large one.
    small_bytes: u64,
}

impl ZerosAhead {
    /// A batch was written at these offsets, into a file that is preallocated up to `allocated`. Returns where to write
    /// zeros, if anywhere: always after the batch, and within the preallocated space.
    pub fn after_batch(&mut self, batch: Range<u64>, allocated: u64) -> Option<Range<u64>> {
        let batch_bytes = batch.end - batch.start;
        self.small_bytes = if batch_bytes <= SMALL_BATCH_BYTES_MAX { self.small_bytes + batch_bytes } else { 0 };
        if batch.end <= self.end || self.small_bytes < STEP_BYTES_MIN {
            return None;
        }
        // Never more zeros than small batches have come in a row: a large one may be next, and gain nothing from them.
        let step = self.small_bytes.min(STEP_BYTES_MAX);
        self.end = ((batch.end + step) / BLOCK_BYTES * BLOCK_BYTES).min(allocated);
        (self.end > batch.end).then_some(batch.end..self.end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The ranges of zeros for batches of these sizes, each with the end of its batch.
    fn zeros_for(batches: impl IntoIterator<Item = u64>, allocated: u64) -> Vec<(u64, Range<u64>)> {
        let (mut ahead, mut end) = (ZerosAhead::default(), 0);
        let zeros = batches.into_iter().filter_map(|bytes| {
            end += bytes;
            Some((end, ahead.after_batch(end - bytes..end, allocated)?))
        });
        zeros.collect()
    }

    #[test]
    fn few_of_many_small_batches_reach_an_unwritten_block() {
        let zeros = zeros_for([2500; 1000], u64::MAX);
        assert!((15..25).contains(&zeros.len()), "{zeros:?}");
        // The batch that passes the end of the zeros brings the next ones.
        assert!(zeros.windows(2).all(|pair| pair[1].0 - 2500 <= pair[0].1.end));
    }

    #[test]
    fn large_batches_get_no_zeros_even_with_small_ones_in_between() {
        assert_eq!(zeros_for([1 << 20, 300, 300].repeat(100), u64::MAX), []);
    }

    proptest! {
        #[test]
        fn zeros_never_cover_a_batch_or_extend_the_file(
            batches in proptest::collection::vec(1..70_000_u64, 1..100),
            allocated in 0..2_000_000_u64,
        ) {
            for (batch_end, zeros) in zeros_for(batches, allocated) {
                prop_assert!(batch_end <= zeros.start && zeros.start < zeros.end && zeros.end <= allocated);
                prop_assert!(zeros.end - zeros.start <= ZEROS.len() as u64);
            }
        }
    }
}
