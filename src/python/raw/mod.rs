//! `aioraft.raw`: raft-rs for Python programs that have their own loop, storage and network.
//!
//! | module | content |
//! |---|---|
//! | [`node`] | `RawNode` |
//! | [`ready`] | `Ready`, `LightReady`, `Status` and their parts |
//! | [`messages`], [`fields`] | the protobuf messages, and the methods that all other values share |
//! | [`view`], [`raft_log`] | `Raft` and `RaftLog`: the internal state of a node, for tests and teaching |
//! | [`progress`], [`quorum`], [`changer`] | the followers' progress, majorities, and membership changes |
//! | [`storage`] | `MemStorage`, and the adapter for storages in Python |
//! | [`config`], [`enums`], [`errors`], [`logging`], [`panics`] | configuration, `IntEnum`s, exceptions, logs, panics |
//!
//! Python gets no references into raft-rs: values are copied or moved out of it. `Raft` and `RaftLog` keep their
//! `RawNode`, and read its current state in each call.

pub mod changer;
pub mod config;
pub mod enums;
pub mod errors;
pub mod fields;
pub mod logging;
pub mod messages;
pub mod node;
pub mod panics;
pub mod progress;
pub mod quorum;
pub mod raft_log;
pub mod ready;
pub mod storage;
pub mod view;

/// The implementation of `aioraft.raw`. Private: use `aioraft.raw` instead.
#[pyo3::pymodule(gil_used = false)]
pub mod _raw {
    #[pymodule_export]
    use super::{
        changer::{Changer, ConfigChange, restore},
        config::check_config,
        messages::{
            ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, HardState, Message, Snapshot,
            SnapshotMetadata,
        },
        node::RawNode,
        progress::{Inflights, Progress, ProgressTracker},
        quorum::{JointConfig, MajorityConfig},
        raft_log::{RaftLog, Unstable},
        ready::{LightReady, ReadState, Ready, SoftState, Status},
        storage::{EntriesContext, MemStorage},
        view::Raft,
    };
}
