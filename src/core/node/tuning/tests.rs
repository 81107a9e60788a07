//! Tests of how settings fit the disk.

use super::{Tuning, short_timeouts};

#[test]
fn a_small_volume_has_a_small_log() {
    let (large, small) = (256 << 20, 25 << 20);
    for (snapshot_bytes, share, expected) in [
        (large, u64::MAX, (large, large)),
        (large, small, (small, small)),
        (1 << 20, small, (small, 1 << 20)),
        (u64::MAX, small, (small, u64::MAX)),
    ] {
        let mut tuning = Tuning { snapshot_bytes, log_bytes: large, ..short_timeouts() };
        let longest = tuning.max_entry_bytes;
        tuning.fit_to_disk(share);
        assert_eq!((tuning.log_bytes, tuning.snapshot_bytes), expected);
        assert!(tuning.max_uncommitted_bytes >= longest);
    }
}
