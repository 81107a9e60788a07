//! The state that a node keeps only while it is the leader.

use std::collections::BTreeMap;

use crate::engine::apply::applier::Origin;
use crate::engine::apply::cluster_time::Timestamper;
use crate::engine::membership::pending_changes::DeferredChanges;
use crate::engine::proposals::forward_dedup::AppendedCommands;
use crate::engine::replication::commit_broadcast::CommitBroadcast;
use crate::engine::replication::follower_lag::Lag;
use crate::engine::{EngineSettings, NodeId};

/// A leader's state, which begins empty in each term. The commands that wait here are not lost with it: when the leader
/// changes, each node sends the next leader its commands that were not appended.
#[derive(Debug)]
pub struct LeaderState {
    pub timestamper: Timestamper,
    /// The last entry that was appended only to advance cluster time.
    pub time_entry: Option<TimeEntry>,
    /// The node has begun to close, and the next poll may have to append a time entry.
    pub must_save_time: bool,
    /// A follower has asked for a time entry.
    pub is_time_requested: bool,
    /// Bytes of the commands that were refused for lack of capacity, by the follower that forwarded them.
    pub waiting_for_capacity: BTreeMap<NodeId, u64>,
    /// The forwarded commands that are in the log.
    pub appended: AppendedCommands,
    /// Membership changes that wait for their turn.
    pub changes: DeferredChanges,
    /// Sends the commit index to the followers.
    pub broadcast: CommitBroadcast,
    /// The last index of the newest appended batch that contains a command about groups.
    pub last_group_index: u64,
    /// The index of the last upgrade entry or decision that this leader has appended.
    pub last_upgrade_index: u64,
    /// Processes of peers that have exited. For each, this leader has appended the command that ends its claims: the
    /// locks that it held or waited for (rule L3).
    pub released: Vec<Origin>,
    /// Which voters lack much of the log.
    pub lag: Lag,
    /// The write for which this leader waits.
    pub slow_write: SlowWrite,
}

/// How a leader's own write compares with those of its followers (rule H1).
#[derive(Clone, Copy, Debug, Default)]
pub struct SlowWrite {
    /// The end of the log when the leader began to wait.
    pub last_index: u64,
    /// For how many ticks a majority without the leader has had the log up to there.
    pub overtaken_ticks: usize,
}

/// An entry without content, which only advances cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeEntry {
    pub at_ns: u64,
    /// False if raft-rs refused it: the next tick tries again.
    pub is_appended: bool,
}

impl LeaderState {
    pub fn new(settings: &EngineSettings) -> Self {
        Self {
            timestamper: Timestamper::default(),
            time_entry: None,
            must_save_time: false,
            is_time_requested: false,
            waiting_for_capacity: BTreeMap::new(),
            appended: AppendedCommands::default(),
            changes: DeferredChanges::new(settings.election_ticks),
            broadcast: CommitBroadcast::new(settings.id),
            last_group_index: 0,
            last_upgrade_index: 0,
            released: Vec::new(),
            lag: Lag::new(settings.election_ticks),
            slow_write: SlowWrite::default(),
        }
    }
}
