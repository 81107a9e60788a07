//! What a node reports about its memory. Its application measures it (`python/aioraft/_binding/_memory`).

use prost::Message;

/// A node's memory. Peers get it with keepalive frames, not through a log, so that idle groups keep hibernating (rule
/// G3). `aioraft.MemoryStatus` explains the fields.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MemoryReport {
    /// The limit of the process.
    #[prost(uint64, tag = "1")]
    pub limit_bytes: u64,
    /// What counts against that limit.
    #[prost(uint64, tag = "2")]
    pub used_bytes: u64,
    /// What the process can allocate temporarily.
    #[prost(uint64, tag = "3")]
    pub spare_bytes: u64,
    /// The size of the replicated objects, in all groups.
    #[prost(uint64, tag = "4")]
    pub state_bytes: u64,
    /// The part of that size of which every node has a replica.
    #[prost(uint64, tag = "5")]
    pub common_bytes: u64,
    /// The size of the state for which the process has memory.
    #[prost(uint64, tag = "6")]
    pub capacity_bytes: u64,
    /// The configured limit of the state's size.
    #[prost(uint64, optional, tag = "7")]
    pub max_state_bytes: Option<u64>,
}
