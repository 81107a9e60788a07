//! What a seed stands for: the cluster, its limits, its workload, and the schedule of its faults.
//!
//! Each seed draws only some kinds of faults, and many or few of each. If everything failed all the time, no cluster
//! would get far enough for rare bugs.
//!
//! | module | what it is |
//! |---|---|
//! | `faults` | the kinds of faults |
//! | `editions` | which features and faults a seed draws |
//! | `base` | the plan of the first edition, to which all others add |
//! | `leadership`, `membership`, `snapshots`, `network`, `locks`, `groups`, `damage` | what later editions draw, by subject |

mod base;
mod damage;
mod editions;
mod faults;
mod groups;
mod leadership;
mod locks;
mod membership;
mod network;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

pub use self::editions::EDITION;
pub use self::faults::{
    Crash, Damage, DamagedFile, Fault, Forgery, JoinId, PlannedChange, ScheduledFault, Since, Target, scheduled,
};
use super::operators::autoscaler::Scaling;
use super::workloads::objects;
use super::world::clock::{ClientClock, MS, SECOND, Time};
use super::world::costs::Bandwidth;
use super::world::network::MachineId;
use crate::node::Tuning;

/// When the last fault ends: from then on, every node that can run does so.
pub const FAULTS_END_AT: Time = 45 * SECOND;

/// When the clients make their last calls.
pub const LAST_CALLS: Time = 54 * SECOND;

/// When the run ends.
pub const END: Time = 60 * SECOND;

/// The time by which the cluster has a leader, if there was no fault before.
pub const LEADER_ELECTED_BY: Time = 8 * SECOND;

/// The maximum size of a command of a guest (a user's state machine).
pub const GUEST_BYTES_MAX: usize = 1 << 20;

/// The maximum of a client's average pause between two calls. It is limited because clients without a replica check
/// their deadlines only at these intervals, and must notice in time that one has passed.
const THINK_MAX: Time = 400 * MS;

/// The minimum size of a command in the log.
const COMMAND_BYTES: u64 = 100;

/// A period in which nothing new begins: clients make no calls, and applications request no locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdlePeriod {
    pub from: Time,
    pub until: Time,
    /// Whether applications keep their locks during that time. Otherwise they release them at once, and the log does
    /// not grow.
    pub keeps_locks: bool,
}

/// Everything that a seed decides before the run begins.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed. What is decided during the run is drawn from it as well.
    pub seed: u64,
    /// The edition of the rules by which this plan was drawn ([`EDITION`]).
    pub edition: u32,
    /// How many machines run the initial members of the cluster.
    pub nodes: usize,
    /// How many other machines may join later.
    pub spares: usize,
    /// The nodes' settings.
    pub tuning: Tuning,
    /// How many clients each machine has.
    pub clients: usize,
    /// A client's pause between two calls, on average.
    pub think_time: Time,
    /// Commands are padded with up to this many bytes.
    pub padding: usize,
    /// The size of the batches in which the application gets entries, in bytes.
    pub batch_bytes: usize,
    /// How long a packet takes, at least and at most.
    pub latency: (Time, Time),
    /// How long an fsync takes, at least and at most.
    pub fsync: (Time, Time),
    /// What each disk writes in a second.
    pub disk_bandwidth: Bandwidth,
    /// What each connection between two nodes carries in a second, in each direction.
    pub link_bandwidth: Bandwidth,
    /// Whether this is an idle run, in which the checkers count the work (`costs`).
    pub is_idle: bool,
    /// Whether the simulated disks keep their logs in real files (`storage::disk`).
    pub uses_files: bool,
    /// Whether applications take snapshots, and logs are compacted.
    pub takes_snapshots: bool,
    /// Whether state machines are durable: they save their own state (rule D2).
    pub has_durable_state: bool,
    /// Whether they take metadata snapshots. A power loss may then undo what they have saved since the last one.
    pub takes_metadata_snapshots: bool,
    /// Whether disks have free space, so that a log may grow as large as its snapshot.
    pub has_spare_disks: bool,
    /// Whether processes crash and disks are slow when a snapshot is installed.
    pub has_install_faults: bool,
    /// Whether processes crash when a membership change is appended or takes effect.
    pub has_change_faults: bool,
    /// Whether the initial members have names, and other nodes join by name ([`PlannedChange::JoinByName`]).
    pub has_names: bool,
    /// Whether the only initial member, which has no name, loses its disk after the cluster has grown.
    pub loses_first_disk: bool,
    /// Whether all nodes have one seed, which resolves to all machines.
    pub has_shared_seed: bool,
    /// Whether there are faults that repeat old messages, so that processes must keep those.
    pub has_duplicates: bool,
    /// Whether many reads have deadlines that are too short for an answer.
    pub has_short_read_deadlines: bool,
    /// The time to live of a lock that is not renewed. `None` if applications use no locks.
    pub lock_ttl: Option<Time>,
    /// Periods in which the cluster is idle.
    pub idle_periods: Vec<IdlePeriod>,
    /// How many clients without a replica there are.
    pub remotes: usize,
    /// The clocks of these clients, in their order. A client that has none here reads the virtual time.
    pub remote_clocks: Vec<ClientClock>,
    /// The session of such a client ends after this time without a renewal.
    pub session_ttl: Time,
    /// Whether answers about locks are often lost. Clients often reconnect to other nodes, nodes learn the results of
    /// their calls from snapshots, and half of the requests are for a lock that was never used before, which must be
    /// granted at once.
    pub loses_answers: bool,
    /// The percentage of commands that have an idempotency key, and are proposed through another machine as well.
    pub keyed_percent: u32,
    /// The percentage of commands that have a fence, if applications use locks.
    pub fenced_percent: u32,
    /// If not 0, the applications share this many shards, and use no other locks.
    pub shards: usize,
    /// A lower `max_entry_bytes` for some machines: as leaders, they refuse commands that the other nodes accept.
    pub entry_limits: BTreeMap<MachineId, u64>,
    /// Whether nodes detect that a peer's process has ended, and not only that its connections are lost.
    pub detects_process_ends: bool,
    /// Whether nodes learn for certain that a peer's process has exited, as if all ran on one machine.
    pub sees_exits: bool,
    /// Whether applications check their replays, closing nodes take checkpoints, and operators repair states.
    pub checks_replays: bool,
    /// Whether snapshots of running nodes are damaged. A node must not lose its state before it has replaced them. So
    /// no node crashes, no state is repaired, and no snapshot of a closing node fails.
    pub has_replaceable_damage: bool,
    /// Whether the engines of the main log apply only a few entries in each poll, as they do in a long log.
    pub applies_in_steps: bool,
    /// Whether the applications of groups sometimes fail on the first machine.
    pub fails_replicas: bool,
    /// Whether nodes also call the groups of which they have no replica.
    pub has_node_sessions: bool,
    /// If all faults strike one machine: that machine.
    pub only_faulty: Option<usize>,
    /// Whether the operator keeps using tools, and asks for membership changes with them, not through applications.
    pub uses_tools: bool,
    /// Whether the operator also releases the locks of clients without a replica by force.
    pub releases_locks_of_clients: bool,
    /// Whether all faults that hit the leader end long before an election timeout: it must continue to lead.
    pub keeps_leader: bool,
    /// Pairs of machines of which the first can never open a connection to the second. The second can dial the first,
    /// and that connection carries packets both ways.
    pub cannot_dial: BTreeSet<(MachineId, MachineId)>,
    /// The maximum number of Raft groups that exist at the same time, besides the main log.
    pub groups: usize,
    /// A machine's pause between two calls to these groups, on average.
    pub group_pause: Time,
    /// How many members have a replica of each of these groups; 0 for all.
    pub replicas: u64,
    /// The time to live of locks in these groups; `None` if applications use none there.
    pub group_lock_ttl: Option<Time>,
    /// Set if the cluster chooses its voters.
    pub scaling: Option<Scaling>,
    /// How much longer the snapshot of a group takes to arrive while machines are shut down.
    pub move_time: Time,
    /// Whether the snapshots that are sent after the first fault take many seconds to arrive (`faults::gray_failures`).
    pub has_slow_snapshots: bool,
    /// Set if a majority can always store and talk: the longest time in which no command may commit.
    pub commit_within: Option<Time>,
    /// The faults, sorted by time.
    pub faults: Vec<ScheduledFault>,
}

impl Plan {
    /// The plan of `seed`.
    #[cfg(feature = "mutants")]
    pub fn new(seed: u64) -> Self {
        Self::of_edition(seed, EDITION)
    }

    /// The plan of `seed` by the rules of an earlier edition.
    #[cfg(feature = "mutants")]
    pub fn of_edition(seed: u64, edition: u32) -> Self {
        Self::of(seed, edition, None)
    }

    /// A plan for a guest. It has as many nodes as requested, no files on the disks, and only faults that affect an
    /// application. Lost disks, incorrect peers, changes of members or addresses, and recoveries are left out, because
    /// they test the engine.
    pub fn for_guest(seed: u64, nodes: usize) -> Self {
        let mut plan = Self::of(seed, EDITION, Some(nodes));
        (plan.uses_files, plan.padding, plan.takes_snapshots, plan.has_durable_state) = (false, 0, false, false);
        plan.tuning.max_entry_bytes = (GUEST_BYTES_MAX + objects::UNPADDED_BYTES) as u64;
        let is_for_the_engine = |fault| {
            matches!(fault, Fault::Wipe { .. } | Fault::RollBack { .. } | Fault::Clone { .. })
                || matches!(fault, Fault::Forge { .. } | Fault::WrongMembers { .. })
                || matches!(
                    fault,
                    Fault::Change { .. } | Fault::Move { .. } | Fault::MoveAll { .. } | Fault::LoseQuorum { .. }
                )
        };
        plan.faults.retain(|scheduled| !is_for_the_engine(scheduled.fault));
        plan
    }

    /// A plan for real applications, which bring their machines, their workload and their faults.
    pub fn for_hosting(seed: u64) -> Self {
        let drawn = Self::first_edition(seed, None);
        Self { edition: EDITION, uses_files: false, detects_process_ends: true, faults: Vec::new(), ..drawn }
    }

    /// Sorts the faults by time. Those with the same time stay in the order in which they were added.
    fn sort_faults(&mut self) {
        self.faults.sort_by_key(|scheduled| scheduled.at);
    }

    /// The idle period that contains `now`, if there is one.
    pub fn idle_period(&self, now: Time) -> Option<IdlePeriod> {
        self.idle_periods.iter().find(|gap| (gap.from..gap.until).contains(&now)).copied()
    }

    /// The number of machines, without those that run clones.
    pub fn machines(&self) -> usize {
        self.nodes + self.spares
    }

    /// Whether clients without a replica use locks. They do not if the plan has a recovery: the recovered cluster may
    /// have lost their locks, and a recovery stops only the nodes that it leaves out (rule M3). Clients would continue
    /// to use their locks.
    pub fn remotes_use_locks(&self) -> bool {
        let is_recovered = self.faults.iter().any(|it| matches!(it.fault, Fault::LoseQuorum { .. }));
        self.lock_ttl.is_some() && !is_recovered
    }

    /// Lets nodes take a snapshot after this many entries, and then compact the whole log.
    pub(super) fn take_snapshots_every(&mut self, entries: u64) {
        self.takes_snapshots = true;
        (self.tuning.snapshot_entries, self.tuning.snapshot_trail) = (entries, 0);
        self.take_snapshots_early();
    }
}

pub(super) fn pick<'a, T>(rng: &mut Rng, from: &'a [T]) -> &'a T {
    &from[rng.usize(0..from.len())]
}
