//! Settings for tests, and tests of how settings fit the disk.

use std::time::Duration;

use super::{AdminFrom, Tuning};

/// Short times, for tests on one machine.
pub(crate) fn short_timeouts() -> Tuning {
    Tuning {
        election_timeout: Duration::from_millis(300),
        heartbeat_interval: Duration::from_millis(40),
        max_entry_bytes: 1 << 20,
        max_message_bytes: 1 << 20,
        max_inflight_messages: 64,
        max_uncommitted_bytes: 1 << 26,
        max_unapplied_bytes: 1 << 22,
        entry_cache_bytes: 1 << 22,
        snapshot_entries: u64::MAX,
        snapshot_bytes: u64::MAX,
        snapshot_trail: 0,
        log_bytes: 256 << 20,
        snapshot_rate: 1 << 26,
        handshake_timeout: Duration::from_secs(5),
        max_clients: 4096,
        max_clients_per_address: 1024,
        insecure: false,
        tls: None,
        admin_from: AdminFrom::Localhost,
        absence_timeout: Duration::from_secs(300),
        release_locks_on_exit: true,
    }
}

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
