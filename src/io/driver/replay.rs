//! Stores an operator's order for the next replay in the data directory of a node that does not run (`aioraft replay`).

use std::path::Path;

use crate::engine::apply::replay_record::{Check, ReplayRecord};
use crate::engine::{GroupId, NodeId};
use crate::storage::{self, GroupState, GroupWrite, StorageError, WriteBatch, snapshot};

/// How a node gets past the point at which its application has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Replay without the check, and keep the state that today's code gives.
    Accept,
    /// Take the state of this node (rule E3).
    TakeState(NodeId),
    /// Pass over the entry at this index (rule E4).
    Skip(u64),
}

/// Why an order was not stored. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// The directory cannot be opened, or its log cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node has no log of the group.
    #[error("the node has no replica of this group")]
    NoReplica,
    /// The log does not have the entry.
    #[error("the node's log ends before entry {0}: check the index. If it is right, leave this directory out")]
    Missing(u64),
    /// The entry has taken effect here.
    #[error(
        "the node has applied entry {0} already: start it, skip the entry on the others, then run `aioraft repair \
         --from NODE` with the node whose state is correct"
    )]
    Applied(u64),
}

/// The replay record of a group's log.
///
/// # Errors
/// The name of the group's snapshot is damaged.
pub fn record_of(state: &GroupState) -> Result<ReplayRecord, StorageError> {
    Ok(ReplayRecord::read(state, snapshot_index(state)?))
}

fn snapshot_index(state: &GroupState) -> Result<u64, StorageError> {
    Ok(snapshot::snapshot_name(state)?.map_or(0, |name| name.index))
}

/// Stores `order` for these groups, in one write.
///
/// # Errors
/// The order does not fit one of the groups, or the directory cannot be written.
pub fn store_order(dir: &Path, groups: &[GroupId], order: Order) -> Result<(), OrderError> {
    // `open` would create a log if there is none.
    if !dir.join("log").is_dir() {
        return Err(StorageError::NotADataDirectory { path: dir.to_path_buf() }.into());
    }
    let mut opened = storage::disk::open(dir)?;
    let mut batch = WriteBatch { sync: true, ..WriteBatch::default() };
    for &group in groups {
        let state = opened.groups.get(&group).ok_or(OrderError::NoReplica)?;
        let mut record = record_of(state)?;
        // Without snapshots, no peer can repair a node that has applied the entry. Its replay skips the entry instead,
        // and so cannot reach the check.
        if let Order::Skip(index) = order
            && !record.skips.contains(&index)
        {
            record.check.take_if(|check| check.replays_whole_log && index <= check.index);
        }
        match order {
            Order::Accept => {
                // The index of a check without digests tells the application which reports in the log are outdated.
                let whole_log = record.check.filter(|check| check.replays_whole_log);
                record.check = whole_log.map(|check| Check { digests: Vec::new(), ..check });
                record.source = 0;
            }
            Order::TakeState(source) => record.source = source,
            Order::Skip(index) if record.skips.contains(&index) => {}
            Order::Skip(index) if index <= snapshot_index(state)?.max(record.checked_index()) => {
                return Err(OrderError::Applied(index));
            }
            Order::Skip(index) if index > state.last_index => return Err(OrderError::Missing(index)),
            Order::Skip(index) => record.skips.push(index),
        }
        batch.groups.push(GroupWrite { group, records: vec![record.as_stored()], ..GroupWrite::default() });
    }
    Ok(opened.writer.write(batch)?)
}
