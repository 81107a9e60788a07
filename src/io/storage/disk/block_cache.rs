//! Keeps raft-engine's block cache from returning data of another log.
//!
//! raft-engine 0.4.2 caches the last block that a thread has read. The cache's key is (queue, file, offset, length),
//! without the log. So a thread that reads two logs, or one log before and after it was truncated and reopened, can get
//! data of the wrong one.
//!
//! Each log therefore has two dummy entries, the *probes*, in Raft groups of their own and always in different blocks.
//! When a thread switches to another log, it reads both probes. Their keys differ, so at least one of the reads misses
//! the cache and evicts the other log's block.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_engine::{Engine, LogBatch};

use super::files::LogFiles;
use super::stored_entry::{Probes, StoredEntry};
use crate::ids::GroupId;

/// The groups of the two probes.
pub(super) const GROUPS: [GroupId; 2] = [GroupId::MAX - 1, GroupId::MAX - 2];

/// The index of each probe.
pub(super) const INDEX: u64 = 1;

thread_local! {
    /// The id of the log from which this thread has read last.
    static LAST_LOG: Cell<u64> = const { Cell::new(0) };
}

/// A new id for an open log, unique in this process.
pub(super) fn next_log_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Adds a probe to a batch. The two probes must be in different batches: entries of one batch share a block.
pub(super) fn add_probe(batch: &mut LogBatch, group: GroupId) -> Result<(), raft_engine::Error> {
    batch.add_entries::<Probes>(group, &[StoredEntry::default()])
}

/// Evicts the block of another log from this thread's cache.
pub(super) fn evict_foreign_block(engine: &Engine<LogFiles>, log_id: u64) -> Result<(), raft_engine::Error> {
    if LAST_LOG.get() == log_id {
        return Ok(());
    }
    LAST_LOG.set(0);
    for group in GROUPS {
        match engine.get_entry::<Probes>(group, INDEX) {
            // A read that hits the cache takes the probe, one byte, from the other log's block. Decoding it may fail.
            Ok(Some(_)) | Err(raft_engine::Error::Protobuf(_)) => {}
            Ok(None) => {
                return Err(raft_engine::Error::Corruption("a probe entry is missing from the log".to_owned()));
            }
            Err(error) => return Err(error),
        }
    }
    LAST_LOG.set(log_id);
    Ok(())
}
