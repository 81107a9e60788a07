//! [`Engine`]: the state of one node in one Raft group.

mod barriers;
mod claims;
mod committed;
mod elections;
mod exports;
mod failures;
mod held;
mod hung_disks;
#[cfg(feature = "sim")]
mod inspect;
mod installs;
mod members;
mod missed_entries;
mod opening;
mod peer_events;
mod placing;
mod poll;
mod proposing;
mod ready;
mod repairs;
mod replays;
mod rest;
mod retained;
mod revival;
mod shortening;
mod status;
#[cfg(test)]
mod tests;
mod timekeeping;
mod transfer_calls;
mod upgrade_attempts;
mod upgrade_snapshots;
mod upgrades;
mod waiting;
mod working_majority;

use std::collections::{BTreeMap, BTreeSet};

use raft::RawNode;

use self::elections::Elections;
use self::exports::Exports;
use self::failures::Failures;
use self::held::EarlierRuns;
use self::missed_entries::MissedEntries;
use self::repairs::Repairs;
use self::rest::Hibernation;
use self::retained::RetainedSince;
use self::upgrades::Upgrades;
pub use self::working_majority::{ImpairedMember, Recovery};
use super::applier::{Applier, Origin};
use super::batches::Outbox;
use super::calls::Calls;
use super::carried_time::ClusterClock;
use super::command::Command;
use super::leader_state::LeaderState;
use super::level::{KnownLevels, Level};
use super::log_view::LogView;
use super::persist::PersistQueue;
use super::replay::ReplayRecord;
use super::route_changes::RouteChanges;
use super::snapshots::Snapshots;
use super::transfer::Transfers;
use super::{epoch, Effect, GroupId, NodeId};
use crate::storage::StorageError;

#[cfg(feature = "sim")]
pub(super) use self::inspect::mix_digest;
#[cfg(feature = "sim")]
pub use self::inspect::{EngineProgress, EngineSizes, FollowerIndexes};
pub use self::opening::{preferred_leader, EngineSettings, InitialState};
pub use self::rest::{lets_leader_hibernate, SEEKING_ELECTION_TIMEOUTS};
pub use self::shortening::LogCapacity;
pub use self::status::{EngineStatus, PeerProgress, ReplicaUsage};
pub use self::upgrade_attempts::UpgradeStep;

/// A write *hangs* once it has taken this many election timeouts. A follower then no longer answers heartbeats before it
/// ends, and a leader hands over (rule H1).
pub const HUNG_WRITE_ELECTION_TIMEOUTS: usize = 10;

/// What the disk has, and which Readies are not durable yet.
#[derive(Debug, Default)]
struct Writes {
    pub queue: PersistQueue,
    pub capacity: LogCapacity,
    /// Number of the last Ready with a new term or vote.
    pub term_ready: Option<u64>,
    /// While `term_ready` is set: the term that was on the disk before.
    pub previous_term: u64,
    /// Number of the last Ready that has changed the members.
    pub members_ready: Option<u64>,
    /// Number of the Ready that installs a snapshot. Until it is durable, raft-rs must not count the snapshot as
    /// applied.
    pub snapshot_ready: Option<u64>,
    /// The commit index on disk is outdated. raft-rs allows that, but it makes a restart slower.
    pub is_commit_unsaved: bool,
    /// The commit index with which the engine started. `None` once the engine has replayed the log that far.
    pub replays_until: Option<u64>,
}

/// The state of the peers, as the node has reported it to this engine.
#[derive(Debug, Default)]
struct Peers {
    /// The connected peers.
    pub connected: BTreeSet<NodeId>,
    pub route_changes: RouteChanges,
    /// The nodes whose application hangs, which may include this one (rule G11).
    pub hung: Vec<NodeId>,
    /// Those of them that are stalled (rule H4).
    pub stalled: Vec<NodeId>,
    /// The nodes that lack the state machine which this one has (rule D7).
    pub without_state_machine: BTreeSet<NodeId>,
    /// The members that run, but do not work (rule H3).
    pub impaired: BTreeMap<NodeId, ImpairedMember>,
    /// The nodes whose disk hangs, which may include this one (rule H1).
    pub hung_disks: Vec<NodeId>,
    /// While a disk hangs: the nodes that store, and to which a peer is connected.
    pub reached_by_peers: Vec<NodeId>,
    /// The longest command that each peer accepts as the leader, if it has reported that.
    pub entry_limits: BTreeMap<NodeId, u64>,
    /// Commands that peers have forwarded since the last poll.
    pub forwarded: Vec<Command>,
    /// Members that have left all other Raft groups, and so may be removed from the cluster (rule G2).
    pub departed: BTreeSet<NodeId>,
    /// The other members that leave the cluster, each with the names of the groups that still need it.
    pub needed_by: BTreeMap<NodeId, String>,
    /// For each peer, the latest of its processes that is known to have exited. A leader releases the locks of that
    /// process (rule L3).
    pub exited: Vec<Origin>,
    /// What each peer can read (rule R1).
    pub levels: KnownLevels,
    /// The lowest level that the node admits in a handshake.
    pub oldest_level: Level,
}

/// One node's part in one Raft group.
///
/// Its methods are of three kinds. `handle_*` take in events and calls of the application; they are cheap and return no
/// effects. [`Engine::poll`] does the work. The node must call `poll` after any `handle_*`, before it sleeps. The rest
/// are queries.
pub struct Engine {
    id: NodeId,
    settings: EngineSettings,
    pub(super) raw: RawNode<LogView>,
    outbox: Outbox,
    applier: Applier,
    calls: Calls,
    elections: Elections,
    /// Exists only while this node leads.
    leader_state: Option<Box<LeaderState>>,
    transfers: Transfers,
    snapshots: Snapshots,
    missed: MissedEntries,
    exports: Option<Box<Exports>>,
    replay: ReplayRecord,
    repairs: Repairs,
    failures: Failures,
    writes: Writes,
    peers: Peers,
    hibernation: Hibernation,
    /// Set until it is certain that no earlier run of this node holds a lock whose work may go on (rule L4).
    earlier_runs: Option<EarlierRuns>,
    cluster_clock: ClusterClock,
    retained_since: RetainedSince,
    upgrades: Upgrades,
    /// `APPLIED_BYTES_PER_POLL`, or less in the simulator.
    applied_bytes_per_poll: u64,
    has_more: bool,
    effects: Vec<Effect>,
}

impl Engine {
    /// The id of this engine's group.
    pub fn group(&self) -> GroupId {
        self.raw.store().group()
    }

    /// The index up to which the engine has applied the log.
    pub fn applied(&self) -> u64 {
        self.applier.state.index
    }

    /// The term of the last applied entry.
    fn applied_term(&self) -> u64 {
        self.term_at(self.applied())
    }

    /// The term of an entry that is in the log, or just before it; otherwise 0.
    fn term_at(&self, index: u64) -> u64 {
        self.raw.store().term_at(index).unwrap_or(0)
    }

    /// Whether this qualified index is that of an applied entry, or of an entry that a recovery has lost (rule N1).
    pub fn has_passed(&self, qualified: u64) -> bool {
        qualified <= epoch::qualify(self.applied(), self.applied_term())
    }

    /// Whether this qualified index has a higher epoch than the leader's term. It is then from a cluster that has been
    /// replaced by an older backup.
    pub fn is_of_another_cluster(&self, qualified: u64) -> bool {
        self.leader().0.is_some() && epoch::of_index(qualified) > epoch::of_term(self.raw.raft.term)
    }

    /// Entries through this index are committed and durable on this node.
    pub fn durable_index(&self) -> u64 {
        let log = &self.raw.raft.raft_log;
        log.persisted.min(log.committed)
    }

    /// Takes the error of a failed log read by raft-rs, if any. Such an error can make raft-rs panic.
    pub fn take_read_failure(&self) -> Option<StorageError> {
        self.raw.store().take_failure()
    }
}
