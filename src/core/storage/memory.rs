//! The log in memory, for tests and for nodes without a data directory. It returns the same results and errors as the
//! log on disk, and is lost with the process.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use prost::Message;
use raft::eraftpb::Entry;

use super::LogChange;
use super::{GroupState, LogReader, LogStats, LogWriter, StorageError, WriteBatch};
use crate::ids::GroupId;

/// A log in memory.
pub struct MemoryLog {
    /// Its writer.
    pub writer: Box<dyn LogWriter>,
    /// Its reader.
    pub reader: Arc<dyn LogReader>,
}

/// Opens an empty log in memory.
pub fn open() -> MemoryLog {
    let groups = Arc::new(RwLock::new(BTreeMap::new()));
    MemoryLog {
        writer: Box::new(MemoryWriter { groups: groups.clone(), failure: None, figures: LogStats::default() }),
        reader: Arc::new(MemoryReader { groups }),
    }
}

#[derive(Clone, Default)]
struct GroupLog {
    state: GroupState,
    entries: VecDeque<Entry>,
    bytes: u64,
}

type GroupLogs = Arc<RwLock<BTreeMap<GroupId, GroupLog>>>;

struct MemoryWriter {
    groups: GroupLogs,
    failure: Option<String>,
    figures: LogStats,
}

struct MemoryReader {
    groups: GroupLogs,
}

impl LogWriter for MemoryWriter {
    fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        if let Some(reason) = &self.failure {
            return Err(StorageError::Failed { reason: reason.clone() });
        }
        let sync = batch.sync;
        if let Err(error) = self.apply(batch) {
            self.failure = Some(error.to_string());
            return Err(error);
        }
        if sync {
            self.figures.fsyncs += 1;
        }
        Ok(())
    }

    fn maintain(&mut self) -> Result<Option<Duration>, StorageError> {
        match &self.failure {
            Some(reason) => Err(StorageError::Failed { reason: reason.clone() }),
            None => Ok(None),
        }
    }

    fn abandon(self: Box<Self>) {}

    fn stats(&self) -> LogStats {
        self.figures
    }
}

impl MemoryWriter {
    fn apply(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        // First check the whole batch: readers must not see a part of a refused one.
        let mut changes = Vec::with_capacity(batch.groups.len());
        let mut states: BTreeMap<GroupId, GroupState> = BTreeMap::new();
        {
            let groups = self.groups.read();
            for write in &batch.groups {
                super::check_group(write.group)?;
                if write.is_removed {
                    changes.push(LogChange::default());
                    continue;
                }
                let state = states
                    .entry(write.group)
                    .or_insert_with(|| groups.get(&write.group).map(|group| group.state.clone()).unwrap_or_default());
                changes.push(state.apply(write)?);
            }
        }
        let removed = batch.groups.iter().filter(|write| write.is_removed).map(|write| write.group).collect::<Vec<_>>();
        let mut groups = self.groups.write();
        for (write, change) in batch.groups.into_iter().zip(changes) {
            let group = groups.entry(write.group).or_default();
            let bytes_before = group.bytes;
            if change.is_reset {
                group.entries.clear();
                group.bytes = 0;
            }
            if let Some(below) = change.compact_below {
                while group.entries.front().is_some_and(|entry| entry.index < below) {
                    group.bytes -= group.entries.pop_front().map_or(0, |entry| entry.encoded_len() as u64);
                }
            }
            if let Some(first) = write.entries.first().map(|entry| entry.index) {
                while group.entries.back().is_some_and(|entry| entry.index >= first) {
                    group.bytes -= group.entries.pop_back().map_or(0, |entry| entry.encoded_len() as u64);
                }
            }
            group.bytes += write.entries.iter().map(|entry| entry.encoded_len() as u64).sum::<u64>();
            group.entries.extend(write.entries);
            self.figures.bytes = self.figures.bytes + group.bytes - bytes_before;
        }
        for (id, state) in states {
            groups.entry(id).or_default().state = state;
        }
        for group in removed {
            self.figures.bytes -= groups.remove(&group).map_or(0, |group| group.bytes);
        }
        Ok(())
    }
}

impl LogReader for MemoryReader {
    fn entries(&self, group: GroupId, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StorageError> {
        if low >= high {
            return Ok(Vec::new());
        }
        let groups = self.groups.read();
        let empty = GroupLog::default();
        let log = groups.get(&group).unwrap_or(&empty);
        let first = log.state.truncated.0.saturating_add(1);
        let last = log.state.last_index;
        if low < first {
            return Err(StorageError::Compacted { group, low, first });
        }
        if high > last.saturating_add(1) {
            return Err(StorageError::Unavailable { group, index: high - 1, last });
        }
        let mut limit = super::ByteLimit::new(max_bytes);
        let (from, to) = ((low - first) as usize, (high - first) as usize);
        Ok(log.entries.range(from..to).take_while(|entry| limit.admits(entry)).cloned().collect())
    }
}
