//! A histogram of durations.

const US: u64 = 1_000;
const MS: u64 = 1_000 * US;

/// The upper bound of each bucket in nanoseconds. A last bucket counts longer durations. The bounds range from the
/// duration of an operation in memory to the default timeout of a call.
pub const BOUNDS_NS: [u64; 17] = [
    50 * US,
    100 * US,
    250 * US,
    500 * US,
    MS,
    5 * MS / 2,
    5 * MS,
    10 * MS,
    25 * MS,
    50 * MS,
    100 * MS,
    250 * MS,
    500 * MS,
    1_000 * MS,
    2_500 * MS,
    5_000 * MS,
    10_000 * MS,
];

/// Durations in buckets with the bounds [`BOUNDS_NS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The number of durations in each bucket.
    pub counts: [u64; BOUNDS_NS.len() + 1],
    /// The sum of all durations in nanoseconds.
    pub sum_ns: u64,
}

impl Histogram {
    /// Adds a duration.
    pub fn observe(&mut self, duration_ns: u64) {
        let bucket = BOUNDS_NS.partition_point(|bound| *bound < duration_ns);
        if let Some(count) = self.counts.get_mut(bucket) {
            *count += 1;
        }
        self.sum_ns = self.sum_ns.saturating_add(duration_ns);
    }

    /// The sum of both histograms.
    #[must_use]
    pub fn merged(mut self, other: &Self) -> Self {
        self.counts.iter_mut().zip(other.counts).for_each(|(count, more)| *count += more);
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_counts_up_to_its_bound_and_the_last_one_everything_beyond() {
        assert!(BOUNDS_NS.is_sorted());
        let mut histogram = Histogram::default();
        for duration_ns in [0, 50 * US, 50 * US + 1, 10_000 * MS, 10_000 * MS + 1, 1 << 40] {
            histogram.observe(duration_ns);
        }
        assert_eq!(histogram.merged(&histogram).counts[17], 4);
        let counts = histogram.counts;
        assert_eq!((counts[0], counts[1], counts[16], counts[17]), (2, 1, 1, 2));
        assert_eq!((counts.iter().sum::<u64>(), histogram.sum_ns), (6, 20_000_100_002 + (1 << 40)));
    }
}
