//! The consensus engine of one Raft group: raft-rs with the replicated state. It is sans-I/O: it uses no tokio, pyo3,
//! clocks or files, and draws random numbers only from a seed.
//!
//! [`Engine`] wraps raft-rs' `RawNode`. The node (`src/core/node`) passes events to the `handle_*` methods, then calls
//! [`Engine::poll`] and runs the returned [`Effect`]s in order. Comments name rules, such as P1: they are listed in
//! docs/internals.md.
//!
//! | file | what it is |
//! |---|---|
//! | `core` | the engine's loop, and its parts: elections, proposals, snapshots, members, waiting calls |
//! | `batches` | moves entries into and out of raft-rs without copying them |
//! | `persist`, `log_view` | the order in which Readies become durable, and the log as raft-rs reads it |
//! | `applier`, `application_queue` | applies committed entries, and queues the commands for the application |
//! | `replicated`, `session`, `time` | the replicated state, with the sessions of nodes and the timestamps of entries |
//! | `carried_time` | how the time of these timestamps passes from one leader to the next |
//! | [`membership`], [`policy`], [`coordination`], [`clients`], [`keys`], [`group_table`] | the rest of the replicated state |
//! | [`command`], [`level`] | the header of every command in the log, and which releases can read a command |
//! | [`epoch`] | indexes that are never used again, also after a recovery |
//! | [`tokens`] | fencing tokens that only grow, also after a restore |
//! | `proposals`, `reads`, `calls`, `watches` | pending commands, ReadIndex rounds, and other calls that wait |
//! | [`send_budget`] | how many bytes of commands may be in flight |
//! | `flow_control`, `route_changes` | what a leader sends while it waits for a follower's response |
//! | `leader_state`, `appended`, `changes`, `commit_broadcast`, `snapshot_catch_up`, `lag` | the state of a leader |
//! | `election_timeout`, `succession`, `slow_votes`, `transfer`, `quorum` | when to campaign, leadership transfers, majorities |
//! | `snapshots`, `snapshot_phase` | when a snapshot is taken, and which one the node uses |
//! | [`replay`] | what a node remembers to check its next replay, and an operator's orders for it |
//! | [`versions`] | the versions of the application's state machine, and the entries that upgrade it |
//! | [`upgrade_ballot`] | how the replicas agree on the outcome of an upgrade |
//! | [`formation`] | forming a cluster |
//! | `admission` | checks the messages of peers |

mod admission;
mod appended;
mod application_queue;
mod applier;
mod batches;
pub mod bookmark;
mod calls;
mod carried_time;
mod changes;
pub mod clients;
pub mod command;
mod commit_broadcast;
pub mod coordination;
mod core;
mod effects;
mod election_timeout;
pub mod epoch;
mod flow_control;
pub mod formation;
pub mod group_table;
pub mod keys;
mod lag;
mod leader_state;
pub mod level;
mod log_view;
pub mod membership;
mod persist;
pub mod policy;
mod proposals;
mod quorum;
mod reads;
pub mod replay;
mod replicated;
mod route_changes;
pub mod send_budget;
mod session;
mod slow_votes;
mod snapshot_catch_up;
mod snapshot_phase;
mod snapshots;
mod succession;
#[cfg(test)]
mod tests;
mod time;
pub mod tokens;
mod transfer;
pub mod upgrade_ballot;
pub mod versions;
mod watches;

pub use self::admission::DropReason;
pub use self::application_queue::{ApplicationStep, AppliedBatch, SnapshotMarker};
pub use self::applier::Origin;
pub use self::calls::Waiter as Reader;
pub use self::coordination::LOCK_LOST_REASON;
pub use self::core::{
    lets_leader_hibernate, preferred_leader, Engine, EngineSettings, EngineStatus, ImpairedMember, InitialState,
    LogCapacity, PeerProgress, Recovery, ReplicaUsage, UpgradeStep, HUNG_WRITE_ELECTION_TIMEOUTS,
    SEEKING_ELECTION_TIMEOUTS,
};
#[cfg(feature = "sim")]
pub use self::core::{EngineProgress, EngineSizes, FollowerIndexes};
pub use self::effects::{AppliedCommand, CallEnd, Effect, Failure, Fault, Leadership, Rejection, RetryAdvice};
pub use self::persist::PersistRequest;
pub use self::proposals::{FORWARDED_BYTES_MAX, TERM_ENDED_REASON};
pub use self::replicated::ReplicatedState;
pub use self::session::{SessionStatus, WINDOW};
pub use self::snapshots::SnapshotPolicy;
pub use self::time::Now;
pub use self::watches::WatchUntil;
pub use crate::ids::{GroupId, NodeId, Token, MAIN_LOG};

/// The engine's part of a snapshot, which is its replicated state.
pub mod snapshot {
    pub use super::replicated::{MetaError, ReplicatedState as Meta};
}

/// Index and term of the empty snapshot with which a log begins (rule M1), unless its group has a
/// [`group_table::GroupStart`].
pub const BOOTSTRAP: (u64, u64) = (1, 1);
