//! What a node reports about the application's state machines.

use std::collections::BTreeMap;

use prost::Message;

use crate::ids::NodeId;

/// The fields of `aioraft.MachineStatus`. No text contains a payload.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StateMachineReport {
    /// The size of the state machine's folder; `None` without one.
    #[prost(uint64, optional, tag = "1")]
    pub folder_bytes: Option<u64>,
    /// How many commands have raised an undeclared exception since the node's start.
    #[prost(uint64, tag = "2")]
    pub undeclared_exceptions: u64,
    /// The class of the last such exception, and its entry.
    #[prost(string, optional, tag = "3")]
    pub last_exception: Option<String>,
    /// Whether that entry is only minutes old.
    #[prost(bool, tag = "4")]
    pub has_recent_exception: bool,
    /// Why scheduled commands fail.
    #[prost(string, optional, tag = "5")]
    pub schedule_trouble: Option<String>,
    /// Why `/readyz` fails although the node has caught up (rule H7).
    #[prost(string, optional, tag = "6")]
    pub readiness_trouble: Option<String>,
    /// The SQLite release of this node, and of each connected member that reports one.
    #[prost(btree_map = "uint64, string", tag = "7")]
    pub sqlite_releases: BTreeMap<NodeId, String>,
    /// Which member lacks the disk space for a snapshot of its database.
    #[prost(string, optional, tag = "8")]
    pub snapshot_trouble: Option<String>,
    /// `None` unless the state machine is an `aioraft.sqlite.Database`.
    #[prost(message, optional, tag = "9")]
    pub migrations: Option<MigrationReport>,
}

/// The fields of `aioraft.MigrationStatus`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MigrationReport {
    /// The name of the last migration that has succeeded.
    #[prost(string, optional, tag = "1")]
    pub latest: Option<String>,
    /// The name of the migration that is running.
    #[prost(string, optional, tag = "2")]
    pub running: Option<String>,
    /// The name of the last attempted migration, if it has failed.
    #[prost(string, optional, tag = "3")]
    pub failed: Option<String>,
    /// The qualified index of the running or failed migration.
    #[prost(uint64, optional, tag = "4")]
    pub index: Option<u64>,
}
