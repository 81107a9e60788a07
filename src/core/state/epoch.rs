//! Epochs: how the indexes that a caller holds keep their meaning when a cluster loses entries (rule N1).
//!
//! `aioraft recover` continues a log that may lack the last entries of the previous cluster, so new entries get the
//! indexes of lost ones. Each recovery or restore therefore begins a new *epoch*, whose number is in the upper bits of
//! all its terms. An index with the epoch in its own upper bits is *qualified*: it is never used again, and it grows.
//! Applications see qualified indexes, and raft-rs and the log plain ones. In epoch 0 the two are equal.

/// The low bits of a qualified index, which hold the index in the log. The whole fits a signed 64-bit column of a
/// database.
pub const INDEX_BITS: u32 = 48;

/// The low bits of a term, which count the elections of one epoch.
const TERM_BITS: u32 = 32;

/// The highest epoch.
const EPOCH_MAX: u64 = (1 << (63 - INDEX_BITS)) - 1;

/// Marks a reader's position as qualified. Without it, the position is a plain index.
pub const IS_QUALIFIED: u64 = 1 << 63;

/// 2026-01-01, in seconds since 1970. No cluster is older than this.
pub const FIRST_DATE_S: u64 = 1_767_225_600;

/// The latest valid date, in 2094: a later clock counts as wrong. The indexes that are derived from later dates would
/// come close to the limit of [`INDEX_BITS`].
pub const LAST_DATE_S: u64 = FIRST_DATE_S + (1 << 31);

/// The index that is derived from the date grows by one every 2^14 ns, which is 61,000 a second. No log keeps up that
/// rate for years.
const NS_PER_ENTRY_BITS: u32 = 14;

/// How many entries a lost log may have beyond the last known one, even if the index of the date is lower.
pub const LOST_ENTRIES: u64 = 1 << 24;

/// How many epochs a restore adds to those of its backup: the original cluster may have been recovered since. So a
/// cluster with a lower epoch was never restored.
pub const ADDED_BY_RESTORE: u64 = 4;

/// The epoch to which a term belongs.
pub fn of_term(term: u64) -> u64 {
    (term >> TERM_BITS) & EPOCH_MAX
}

/// The epoch of a qualified index.
pub fn of_index(qualified: u64) -> u64 {
    qualified >> INDEX_BITS
}

/// The term of `epoch` after this many elections.
pub fn term(epoch: u64, elections: u64) -> u64 {
    epoch << TERM_BITS | elections & ((1 << TERM_BITS) - 1)
}

/// Qualifies an index with the epoch of `term`. It stays as it is if it is qualified already, or 0, which means none.
pub fn qualify(index: u64, term: u64) -> u64 {
    match (1..1 << INDEX_BITS).contains(&index) {
        true => of_term(term) << INDEX_BITS | index,
        false => index,
    }
}

/// The index in the log, without the epoch.
pub fn plain(qualified: u64) -> u64 {
    qualified & ((1 << INDEX_BITS) - 1)
}

/// An index that a log cannot have reached by this date, if it is known only up to the index `known`. This assumes that
/// the log has not averaged more than 61,000 entries a second. `wall_ns` is the date, in nanoseconds since 1970.
pub fn index_beyond_lost_log(known: u64, wall_ns: u64) -> u64 {
    known.saturating_add(LOST_ENTRIES).max(since_first_date_ns(wall_ns) >> NS_PER_ENTRY_BITS)
}

/// The time from [`FIRST_DATE_S`] to this date, or to the nearest valid one.
pub fn since_first_date_ns(wall_ns: u64) -> u64 {
    wall_ns.min(LAST_DATE_S * 1_000_000_000).saturating_sub(FIRST_DATE_S * 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn n1_an_index_of_a_later_epoch_is_higher_than_all_of_an_earlier_one() {
        assert_eq!(qualify(900, 7), 900, "a cluster that was never recovered has plain indexes");
        let recovered = qualify(5, term(1, 1));
        assert!(recovered > qualify((1 << INDEX_BITS) - 1, term(0, u64::MAX)));
        assert_eq!((plain(recovered), of_index(recovered)), (5, 1));
        assert_eq!((qualify(recovered, term(2, 1)), qualify(0, term(2, 1))), (recovered, 0));
        assert!(i64::try_from(qualify(5, u64::MAX)).is_ok());
    }

    #[test]
    fn a_wrong_clock_gives_an_index_that_leaves_space_for_entries() {
        assert_eq!(index_beyond_lost_log(5, 0), 5 + LOST_ENTRIES);
        assert!(index_beyond_lost_log(5, u64::MAX) < 1 << (INDEX_BITS - 1));
    }
}
