//! What a seed stands for: the cluster, its limits, its workload, and the schedule of its faults.
//!
//! Each seed draws only some kinds of faults, and many or few of each. If everything failed all the time, no cluster
//! would get far enough for rare bugs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;

use super::autoscaler::Scaling;
use super::clock::{Time, MS, SECOND};
use super::costs::Bandwidth;
use super::groups::{BUSY_PAUSE, PAUSE};
use super::network::MachineId;
use super::objects;
use crate::engine::policy::Departure;
use crate::node::{AdminFrom, Tuning};

/// When the last fault ends: from then on, every node that can run does so.
pub const HEALED_AT: Time = 45 * SECOND;

/// When the clients make their last calls.
pub const LAST_CALLS: Time = 54 * SECOND;

/// When the run ends.
pub const END: Time = 60 * SECOND;

/// The time by which the cluster has a leader, if there was no fault before.
pub const LEADER_ELECTED_BY: Time = 8 * SECOND;

/// The maximum size of a command of a guest (a user's state machine).
pub const GUEST_BYTES_MAX: usize = 1 << 20;

/// In most runs, all clients together make about this many calls per second, because more calls would leave less time
/// for other seeds.
const CALLS_PER_SECOND: Time = 40;

/// The maximum of a client's average pause between two calls. It is limited because clients without a replica check
/// their deadlines only at these intervals, and must notice in time that one has passed.
const THINK_MAX: Time = 400 * MS;

/// The minimum size of a command in the log.
const COMMAND_BYTES: u64 = 100;

/// The machine that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// This machine.
    Machine(usize),
    /// The machine that leads at that moment, or this one if none does.
    LeaderOr(usize),
}

/// How a process ends without closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. What it wrote is still in the page cache.
    Kill,
    /// The machine loses power. What was not synced may be lost.
    PowerLoss,
}

/// A membership change that the operator asks for. The operator chooses the affected members during the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannedChange {
    /// A machine with an empty disk becomes a member: one that never was a member, was removed, or has lost its disk.
    Join { machine: usize, id: JoinId },
    /// A machine with an empty disk joins by name, perhaps not for the first time. The cluster chooses its id, and
    /// promotes it without a further call.
    JoinByName { machine: usize },
    /// A learner gets a vote.
    Promote,
    /// A voter becomes a learner.
    Demote,
    /// A member is removed for good.
    Remove,
    /// A learner gets a vote, and another member is removed or loses its vote, in one change.
    Replace,
    /// Several promotions, demotions and removals in one change.
    Several,
    /// A change of a member's metadata, or an impossible change, which must be refused.
    Update,
}

/// The id with which a machine joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinId {
    /// A new id that the operator chooses.
    New,
    /// An id that the cluster chooses.
    Open,
    /// The id of a removed member, which must be refused.
    Used,
}

/// A message that would make raft-rs panic, or accept something wrong, if the engine did not check it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forgery {
    /// An append message whose entries leave a gap.
    Gap,
    /// A heartbeat that commits entries which the receiver does not have.
    LostLog,
    /// An acknowledgement of entries that the leader does not have.
    UnknownEntries,
    /// A rejection of entries that were acknowledged.
    StaleReject,
    /// An empty proposal, or a read request without a context.
    Empty,
    /// A forwarded command that was applied long ago.
    OldCommand,
}

/// A fault. Durations are in virtual nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process crashes after `after` more steps, and is started again when the time `down` has passed. A step is a
    /// part of a round (one iteration of the node's loop), or one output of the node.
    Crash { target: Target, kind: Crash, after: u32, down: Time },
    /// The application asks for a leadership transfer to the node on machine `to`, or without `to` to the follower
    /// whose log is longest. The call has a deadline after `timeout`.
    Transfer { target: Target, to: Option<usize>, timeout: Option<Time> },
    /// The application makes this many calls at once.
    Burst { target: Target, calls: u32 },
    /// Calls come at this percentage of the cluster's capacity, whatever the answers are: on one machine, or without
    /// `target` on all.
    Load { target: Option<Target>, percent: u64, lasts: Time },
    /// The application closes its node, and starts it again.
    Close { target: Target, drain: Time, down: Time },
    /// The machine ends for good: after a hand-over, or without `departure` at once.
    ScaleIn { machine: usize, departure: Option<Departure> },
    /// A seed that was shut down starts again: with its disk, or as a founder on an empty one.
    SeedReturns { machine: usize, has_disk: bool },
    /// The application moves replicated time, as `aioraft.testing.advance` does. Only a leader's may succeed.
    SkipTime { target: Target, by: Time },
    /// The process is suspended (SIGSTOP).
    Pause { target: Target, lasts: Time },
    /// The application's event loop is blocked. The node's own threads continue.
    BlockApplication { target: Target, lasts: Time },
    /// The links between the machines in the mask and the others are blocked. If `one_way`, only those towards the
    /// others are.
    Partition { mask: u32, one_way: bool, lasts: Time },
    /// The links between one machine and all others are blocked.
    Isolate { target: Target, lasts: Time },
    /// The link from one machine to another is blocked, and unless `one_way` also the link back.
    Cut { from: usize, to: usize, one_way: bool, lasts: Time },
    /// Each packet between two machines is delayed by up to `delay`.
    SlowLink { one: usize, other: usize, delay: Time, lasts: Time },
    /// All links lose `per_mille` of 1,000 packets.
    Loss { per_mille: u32, lasts: Time },
    /// All connections between two machines break. The last packets may be lost, or be sent again on the next
    /// connection.
    Break { one: usize, other: usize },
    /// All connections of a machine break at once. For a while, a proxy in front of it closes each new one.
    Reset { target: Target, proxy_closes_for: Time },
    /// All connections between two machines stay open but carry nothing any more. New ones work.
    Stall { one: usize, other: usize },
    /// Each fsync takes this long.
    SlowDisk { target: Target, fsync: Time, lasts: Time },
    /// No fsync ends any more, until everything is healed.
    HangDisk { target: Target },
    /// The machine is started again with a build that its checks refuse after a while. It then stays down.
    DeployFaultyBuild { machine: usize, refused_after: Time },
    /// The operator stops as many sound machines as the status of the node on `asked` tolerates. They stay down.
    StopTolerated { asked: usize },
    /// The next write to the disk fails. Later the machine is repaired, and its node started again.
    FailDisk { target: Target, down: Time },
    /// The machine sleeps: its boottime jumps ahead.
    Sleep { target: Target, by: Time },
    /// The wall clock is set forward or back.
    SetWallClock { target: Target, by: i64 },
    /// The disk is replaced by an empty one.
    Wipe { target: Target, down: Time },
    /// The disk is replaced by an earlier copy of it.
    RollBack { target: Target, copied: Time, down: Time },
    /// A second process of the same node runs on an earlier copy of the disk.
    Clone { target: Target, copied: Time, lasts: Time },
    /// The machine starts from an earlier copy of its disk, which a peer admits that has been down since then.
    Twin { machine: usize, copied: Time },
    /// The twin ends for good.
    TwinEnds { machine: usize },
    /// One member sends another a message that no correct peer sends.
    Forge { from: usize, to: usize, forgery: Forgery },
    /// The node is started again with a wrong list of members: one member is missing if `fewer`, otherwise that member
    /// has a wrong address.
    WrongMembers { target: Target, fewer: bool, down: Time },
    /// The operator asks for a membership change, and asks again a little later if `twice`.
    Change { at: Target, ask: PlannedChange, timeout: Option<Time>, twice: bool },
    /// A majority of the voters is lost for good. The operator recovers the cluster from the disk of `survivor`, or of
    /// another machine that remains.
    LoseQuorum { survivor: usize },
    /// The node is started again at another address.
    Move { machine: usize, down: Time },
    /// All nodes are started again at other addresses, with lists of the new ones.
    MoveAll { down: Time },
}

impl Fault {
    /// Whose disk must be copied for this fault, and when.
    pub(super) fn copied_disk(self) -> Option<(Target, Time)> {
        match self {
            Self::RollBack { target, copied, .. } | Self::Clone { target, copied, .. } => Some((target, copied)),
            Self::Twin { machine, copied } => Some((Target::Machine(machine), copied)),
            _ => None,
        }
    }
}

/// The moment from which the time of a fault counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// The beginning of the run.
    Beginning,
    /// The moment at which the nodes have stored this many stages of the cluster's formation, in total. Each founder
    /// stores up to two: `FormationStage::Prepared` and `Formed`.
    Stage(u32),
}

/// A fault and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// The moment from which `at` counts.
    pub since: Since,
    pub at: Time,
    pub fault: Fault,
}

impl std::fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = self.at as f64 / SECOND as f64;
        match self.since {
            Since::Beginning => write!(f, "{at:>9.3} s  {:?}", self.fault),
            Since::Stage(stage) => write!(f, "{at:>9.3} s after stage {stage} of the formation  {:?}", self.fault),
        }
    }
}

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
    /// How many machines run founders: the first members of the cluster.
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
    /// Whether they take bookmarks. A power loss may then undo what they have saved since the last one.
    pub takes_bookmarks: bool,
    /// Whether disks have room, so that a log may grow as large as its snapshot.
    pub has_spare_disks: bool,
    /// Whether processes crash and disks are slow when a snapshot is installed.
    pub has_install_faults: bool,
    /// Whether processes crash when a membership change is appended or takes effect.
    pub has_change_faults: bool,
    /// Whether the founders have names, and other nodes join by name ([`PlannedChange::JoinByName`]).
    pub has_names: bool,
    /// Whether many reads have deadlines that are too short for an answer.
    pub has_short_read_deadlines: bool,
    /// The time to live of a lock that is not renewed. `None` if applications use no locks.
    pub lock_ttl: Option<Time>,
    /// Periods in which the cluster is idle.
    pub idle_periods: Vec<IdlePeriod>,
    /// How many clients without a replica there are.
    pub remotes: usize,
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
    /// Whether the engines of the first group apply only a few entries in each poll, as they do in a long log.
    pub applies_in_steps: bool,
    /// Whether the applications of groups sometimes fail on the first machine.
    pub fails_copies: bool,
    /// Whether nodes also call the groups of which they have no copy.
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
    /// The maximum number of Raft groups that exist at the same time, besides the first group (the cluster's own log).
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
    /// Whether the snapshots that are sent after the first fault take many seconds to arrive (`health`).
    pub has_slow_snapshots: bool,
    /// Set if a majority can always store and talk: the longest time in which no command may commit.
    pub commit_within: Option<Time>,
    /// The faults, sorted by time.
    pub faults: Vec<ScheduledFault>,
}

/// The edition of the rules by which plans are drawn now. A change that draws something new must increase it, and draw
/// from a random generator of its own: then a seed in the corpus (`tests/corpus.txt`, seeds that once failed) still
/// stands for the plan with which it failed.
pub const EDITION: u32 = 44;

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

    fn of(seed: u64, edition: u32, nodes: Option<usize>) -> Self {
        let has_guest = nodes.is_some();
        let stream = |number: u64| Rng::with_seed(seed ^ 0x5eed_0000_0000_0000 ^ number);
        // Returns the random generator `number` with a probability of `1 / one_in`. Returns `None` for plans with a
        // guest, and for editions before `since`.
        let rare = |since: u32, number: u64, one_in: u32| {
            let mut rng = stream(number);
            (edition >= since && !has_guest && rng.u32(0..one_in) == 0).then_some(rng)
        };
        let mut plan = Self { edition, ..Self::first_edition(seed, nodes) };
        plan.sort_faults();
        if edition >= 16 && !has_guest {
            plan.limit_slow_runs(&mut stream(0x12));
        }
        if let Some(mut rng) = rare(2, 0x02, 8) {
            plan.nodes = *pick(&mut rng, &[3, 3, 5]);
            plan.faults = if rng.u32(0..3) == 0 {
                draw_faults_between_stages(&mut rng, plan.nodes)
            } else {
                draw_split_formation(&mut rng, plan.nodes)
            };
        }
        if edition >= 3 {
            plan.draw_snapshots(&mut stream(0x03));
        }
        if let Some(mut rng) = rare(5, 0x05, 4) {
            plan.draw_install_faults(&mut rng);
        }
        if edition >= 4 {
            add_transfers(&mut stream(0x04), plan.nodes, &mut plan.faults);
        }
        let mut rng = stream(0x06);
        if edition >= 6 && !has_guest && rng.bool() {
            plan.draw_changes(&mut rng);
            let mut rng = stream(0x08);
            if edition >= 8 && rng.bool() {
                plan.draw_names(&mut rng);
            }
            if edition >= 8 && rng.u32(0..4) == 0 {
                let (at, survivor) = (rng.u64(12 * SECOND..HEALED_AT - 12 * SECOND), rng.usize(0..plan.machines()));
                plan.faults.push(scheduled(at, Fault::LoseQuorum { survivor }));
            }
        }
        if edition >= 7 && plan.has_install_faults {
            plan.draw_bursts(&mut stream(0x07));
        }
        if edition >= 7 && plan.spares > 0 {
            // With small messages, of which only two may be in flight, a new node would not catch up before the run
            // ends.
            plan.tuning.max_inflight_messages = plan.tuning.max_inflight_messages.max(16);
        }
        if let Some(mut rng) = rare(9, 0x09, 3) {
            match plan.spares {
                0 => plan.draw_old_disk(&mut rng),
                _ => plan.draw_crashes_during_removals(&mut rng),
            }
        }
        let mut rng = stream(0x0a);
        if edition >= 10 && !has_guest {
            match rng.u32(0..12) {
                0 => plan.draw_late_answers(&mut rng),
                1 => plan.draw_slow_transfer_targets(&mut rng),
                _ => {}
            }
        }
        if let Some(mut rng) = rare(11, 0x0b, 3) {
            plan.draw_locks(&mut rng);
        }
        let mut rng = stream(0x0d);
        if let Some(ttl) = plan.lock_ttl.filter(|_| edition >= 12 && rng.u32(0..3) > 0) {
            plan.draw_gaps(&mut rng, ttl);
        }
        let mut rng = stream(0x0e);
        // Plans with idle periods get no clients without a replica: nodes renew the sessions of such clients, so the
        // cluster would never be idle.
        if edition >= 13 && !has_guest && plan.idle_periods.is_empty() && rng.bool() {
            plan.draw_remotes(&mut rng);
        }
        let mut rng = stream(0x0f);
        if edition >= 13 && plan.spares > 0 && plan.idle_periods.is_empty() && rng.u32(0..8) == 0 {
            plan.draw_sole_voter_crashes(&mut rng);
        } else if edition >= 13 && !has_guest && rng.u32(0..12) == 0 {
            plan.draw_empty_messages(&mut rng);
        }
        let is_small = (plan.spares, plan.remotes) == (0, 0);
        if let Some(mut rng) = rare(14, 0x10, if edition >= 16 { 12 } else { 3 }).filter(|_| is_small) {
            plan.draw_long_isolated_leader(&mut rng);
        }
        if let Some(mut rng) = rare(15, 0x11, 5) {
            plan.keyed_percent = *pick(&mut rng, &[10, 50]);
        }
        if let Some(mut rng) = rare(34, 0x7f, 2) {
            plan.fenced_percent = *pick(&mut rng, &[10, 50]);
        }
        if edition >= 17 && stream(0x13).u32(0..8) > 0 {
            let callers = (plan.machines() * plan.clients) as Time;
            plan.think_time = plan.think_time.max((callers * SECOND / CALLS_PER_SECOND).min(THINK_MAX));
        }
        let mut rng = stream(0x14);
        if edition >= 18 && rng.u32(0..4) == 0 {
            plan.draw_dead_connections(&mut rng);
        }
        if let Some(mut rng) = rare(18, 0x15, 5) {
            let at = rng.u64(SECOND..HEALED_AT - 2 * SECOND);
            plan.faults.push(scheduled(at, Fault::MoveAll { down: rng.u64(1..2000) * MS }));
        }
        if let Some(mut rng) = rare(18, 0x17, 6) {
            plan.draw_entry_limits(&mut rng);
        }
        if let Some(mut rng) = rare(18, 0x18, 4).filter(|_| plan.spares == 0 && plan.idle_periods.is_empty()) {
            plan.draw_lost_answers(&mut rng);
        }
        if let Some(mut rng) = rare(19, 0x19, 6).filter(|_| plan.spares == 0) {
            plan.draw_one_way_dialling(&mut rng);
        }
        plan.detects_process_ends = edition >= 20;
        plan.sees_exits = rare(27, 0x27, 2).is_some();
        // Work under a lock then goes on until its lease ends, even if its process has ended (rule L4).
        plan.tuning.release_locks_on_exit = plan.sees_exits || rare(29, 0x29, 2).is_none();
        let is_simple = plan.idle_periods.is_empty() && plan.cannot_dial.is_empty();
        if let Some(mut rng) = rare(20, 0x20, 6).filter(|_| is_simple && plan.spares == 0) {
            plan.draw_brief_leader_faults(&mut rng);
        }
        if let Some(mut rng) = rare(22, 0x21, 3).filter(|_| is_simple) {
            plan.draw_groups(&mut rng);
        }
        let mut rng = stream(0x23);
        if edition >= 23 && plan.groups > 0 && rng.bool() {
            plan.replicas = *pick(&mut rng, &[1, 2, 3]);
        }
        if rare(24, 0x24, 3).is_some() && plan.groups > 1 {
            plan.group_pause = BUSY_PAUSE;
        }
        if is_simple && plan.spares == 0 && !plan.keeps_leader {
            if let Some(mut rng) = rare(25, 0x25, 6) {
                plan.faults.clear();
                plan.draw_late_answers(&mut rng);
            } else if let Some(mut rng) = rare(25, 0x26, 6) {
                plan.draw_compacted_calls(&mut rng);
            }
        }
        let lost_groups = rare(31, 0x46, 12).filter(|_| is_simple && plan.spares == 0 && !plan.keeps_leader);
        let loses_groups = lost_groups.is_some();
        if let Some(mut rng) = lost_groups {
            plan.draw_lost_groups(&mut rng);
        }
        plan.checks_replays = plan.takes_snapshots && plan.idle_periods.is_empty() && rare(30, 0x30, 2).is_some();
        plan.applies_in_steps = rare(32, 0x46, if plan.checks_replays { 2 } else { 10 }).is_some();
        let may_move = plan.groups > 0 && !plan.keeps_leader && !loses_groups;
        if let Some(mut rng) = rare(31, 0x45, 3).filter(|_| may_move) {
            plan.draw_locks_in_moving_groups(&mut rng);
        }
        if let Some(mut rng) = rare(31, 0x41, 5) {
            (plan.uses_tools, plan.releases_locks_of_clients) = (true, rng.bool());
        }
        if let Some(mut rng) = rare(31, 0x42, 6) {
            plan.draw_bandwidths(&mut rng);
        }
        if let Some(mut rng) = rare(33, 0x50, 2) {
            plan.tuning.log_bytes = *pick(&mut rng, &[1000, 6000]);
        }
        plan.has_spare_disks = rare(34, 0x70, 4).is_some() && !plan.has_install_faults;
        plan.takes_bookmarks = rare(34, 0x71, 5).is_some();
        plan.has_durable_state |= plan.takes_bookmarks;
        if let Some(mut rng) = rare(40, 0xa1, 3).filter(|_| plan.takes_snapshots) {
            plan.draw_retention(&mut rng);
        }
        if let Some(mut rng) = rare(43, 0xc6, 3).filter(|_| !plan.has_install_faults) {
            plan.tuning.catch_up_entries = *pick(&mut rng, &[100, 1000]);
        }
        // These plans have nothing of the above, because any other fault or caller would change what is counted.
        let plain = |nodes| Self { edition, uses_files: false, ..Self::first_edition(seed, Some(nodes)) };
        if let Some(mut rng) = rare(31, 0x43, 20) {
            plan = plain(3);
            plan.draw_load(&mut rng);
        } else if let Some(mut rng) = rare(31, 0x44, 30) {
            plan = plain(*pick(&mut rng, &[3, 5]));
            plan.draw_idleness(&mut rng);
        } else if let Some(mut rng) = rare(33, 0x5a, 20) {
            plan = plain(*pick(&mut rng, &[4, 5]));
            plan.draw_moving_and_failing_copies(&mut rng);
        } else if let Some(mut rng) = rare(35, 0x6a, 12) {
            plan = plain(3);
            plan.draw_scaling(&mut rng);
            if let Some(mut rng) = rare(38, 0x9d, 2) {
                plan.draw_slow_moves(&mut rng);
            }
        } else if let Some(mut rng) = rare(36, 0x7e, 20) {
            plan = plain(*pick(&mut rng, &[3, 5]));
            plan.draw_shards(&mut rng);
        } else if let Some(mut rng) = rare(37, 0x7f, 40) {
            plan = plain(3);
            plan.draw_skipped_time(&mut rng);
        } else if let Some(mut rng) = rare(38, 0x8a, 16) {
            plan = plain(3);
            plan.draw_returning_seeds(&mut rng);
        } else if let Some(mut rng) = rare(39, 0x9e, 12) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_half_working_machines(&mut rng);
        } else if let Some(mut rng) = rare(41, 0xb1, 100) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_cut_link(&mut rng);
        } else if let Some(mut rng) = rare(41, 0xb2, 100) {
            plan = plain(5);
            plan.draw_twins(&mut rng);
        } else if let Some(mut rng) = rare(42, 0xb3, 60) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_stalls(&mut rng);
        } else if let Some(mut rng) = rare(44, 0xb4, 80) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_common_stall(&mut rng);
        }
        // Editions before 4 keep the faults during the cluster's formation in the order in which they were drawn.
        if edition >= 4 {
            plan.sort_faults();
        }
        plan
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

    /// Makes runs with constant load or real files rare: each takes as long as several others, and finds no more bugs.
    fn limit_slow_runs(&mut self, rng: &mut Rng) {
        self.uses_files &= rng.bool();
        if rng.u32(0..8) > 0 {
            self.think_time = self.think_time.max(150 * MS);
        }
    }

    /// Draws membership changes.
    fn draw_changes(&mut self, rng: &mut Rng) {
        self.spares = rng.usize(1..=3);
        self.has_change_faults = rng.bool();
        // A node detects that a peer runs from an old copy of its disk only if it has met that peer since the copy was
        // taken. A new node has not, so it could accept such a peer. docs/reference/guarantees.md states this limit.
        self.faults.retain(|it| !matches!(it.fault, Fault::RollBack { .. } | Fault::Clone { .. }));
        let machines = self.machines();
        for _ in 0..*pick(rng, &[5, 12, 30]) {
            let at = rng.u64(3 * SECOND..HEALED_AT - 2 * SECOND);
            let machine = rng.usize(0..machines);
            let target = if rng.u32(0..3) == 0 { Target::LeaderOr(machine) } else { Target::Machine(machine) };
            let ask = match rng.u32(0..20) {
                0..=5 => {
                    let id = *pick(rng, &[JoinId::New, JoinId::New, JoinId::Open, JoinId::Used]);
                    PlannedChange::Join { machine: rng.usize(0..machines), id }
                }
                6..=9 => PlannedChange::Promote,
                10..=11 => PlannedChange::Demote,
                12..=13 => PlannedChange::Remove,
                14..=16 => PlannedChange::Replace,
                17..=18 => PlannedChange::Several,
                _ => PlannedChange::Update,
            };
            let timeout = (rng.u32(0..5) > 0).then(|| rng.u64(20..9000) * MS);
            let twice = rng.u32(0..3) == 0;
            self.faults.push(scheduled(at, Fault::Change { at: target, ask, timeout, twice }));
        }
        // These faults hit the new members, too.
        for _ in 0..*pick(rng, &[0, 5, 15]) {
            let at = rng.u64(5 * SECOND..HEALED_AT - 2 * SECOND);
            let kind = *pick(rng, &[0, 2, 3, 4, 6, 8, 9, 11, 12, 13, 15]);
            let fault = match rng.u32(0..8) {
                0 => Fault::Move { machine: rng.usize(0..machines), down: rng.u64(1..2000) * MS },
                _ => draw_fault(rng, kind, machines, at),
            };
            self.faults.push(scheduled(at, fault));
        }
    }

    /// Gives the nodes names. Disks are lost, and their machines join again by name.
    fn draw_names(&mut self, rng: &mut Rng) {
        self.has_names = true;
        let machines = self.machines();
        for _ in 0..*pick(rng, &[1, 3, 6]) {
            let at = rng.u64(4 * SECOND..HEALED_AT - 8 * SECOND);
            let machine = rng.usize(0..machines);
            let target = if rng.u32(0..3) == 0 { Target::LeaderOr(machine) } else { Target::Machine(machine) };
            let down = rng.u64(1..70).pow(2) * MS;
            self.faults.push(scheduled(at, Fault::Wipe { target, down }));
        }
        for _ in 0..*pick(rng, &[4, 10, 20]) {
            let at = rng.u64(3 * SECOND..HEALED_AT - 3 * SECOND);
            let target = Target::Machine(rng.usize(0..machines));
            let ask = PlannedChange::JoinByName { machine: rng.usize(0..machines) };
            let timeout = Some(rng.u64(200..5000) * MS);
            self.faults.push(scheduled(at, Fault::Change { at: target, ask, timeout, twice: rng.u32(0..4) == 0 }));
        }
    }

    /// Lets applications use locks. Each `Fault::Sleep` is replaced by a `Fault::Pause`: a clock that jumps while its
    /// process runs would drift by more than locks allow (rule L1).
    fn draw_locks(&mut self, rng: &mut Rng) {
        self.lock_ttl = Some(*pick(rng, &[1500, 3000]) * MS);
        for scheduled in &mut self.faults {
            if let Fault::Sleep { target, by } = scheduled.fault {
                scheduled.fault = Fault::Pause { target, lasts: by / 4 };
            }
        }
    }

    /// Draws clients without a replica. Some of them use locks.
    fn draw_remotes(&mut self, rng: &mut Rng) {
        (self.remotes, self.session_ttl) = (rng.usize(1..=3), *pick(rng, &[1000, 2000]) * MS);
        if self.lock_ttl.is_none() && rng.u32(0..4) == 0 {
            self.draw_locks(rng);
        }
    }

    /// Lets answers about locks be lost, because clients lose their connections, and snapshots replace entries.
    fn draw_lost_answers(&mut self, rng: &mut Rng) {
        self.loses_answers = true;
        if self.remotes == 0 {
            self.draw_remotes(rng);
        }
        if self.lock_ttl.is_none() {
            self.draw_locks(rng);
        }
        self.take_snapshots_every(*pick(rng, &[5, 20]));
        for at in (5 * SECOND..HEALED_AT - 4 * SECOND).step_by(4 * SECOND as usize) {
            let (target, lasts) = (Target::Machine(rng.usize(0..self.nodes)), rng.u64(100..1000) * MS);
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }

    /// Whether clients without a replica use locks. They do not if the plan has a recovery: the recovered cluster may
    /// have lost their locks, and a recovery stops only the nodes that it leaves out (rule M3). Clients would continue
    /// to use their locks.
    pub fn remotes_use_locks(&self) -> bool {
        let is_recovered = self.faults.iter().any(|it| matches!(it.fault, Fault::LoseQuorum { .. }));
        self.lock_ttl.is_some() && !is_recovered
    }

    /// Draws idle periods that are longer than an unrenewed lease. At the end of each, the leader is cut off. It then
    /// has entries that the other nodes lack, with timestamps much later than those of all earlier entries. Soon that
    /// node leads again.
    fn draw_gaps(&mut self, rng: &mut Rng, ttl: Time) {
        let mut from = rng.u64(5..10) * SECOND;
        while from < HEALED_AT - 16 * SECOND {
            let until = from + ttl + rng.u64(1500..5000) * MS;
            self.idle_periods.push(IdlePeriod { from, until, keeps_locks: rng.u32(0..3) == 0 });
            self.faults.retain(|it| it.since != Since::Beginning || !(from..until).contains(&it.at));
            let machine = rng.usize(0..self.nodes);
            let (target, lasts) = (Target::LeaderOr(machine), rng.u64(500..3000) * MS);
            let (lost_at, apart) = (until - rng.u64(0..500) * MS, rng.u64(0..5) * MS);
            let loss = match rng.u32(0..5) {
                0 => Fault::Pause { target, lasts },
                1 => Fault::Crash { target, kind: Crash::PowerLoss, after: rng.u32(0..60), down: lasts },
                _ => Fault::Isolate { target, lasts },
            };
            // A leader that is only isolated can still be called.
            let called_at = if matches!(loss, Fault::Isolate { .. }) { lost_at + apart } else { lost_at - apart };
            let leads = |target| Fault::Transfer { target, to: Some(machine), timeout: Some(2 * SECOND) };
            let back_at = lost_at + lasts + rng.u64(100..1000) * MS;
            self.faults.extend([
                scheduled(from, leads(target)),
                scheduled(lost_at, loss),
                scheduled(called_at, Fault::Burst { target, calls: rng.u32(1..5) }),
                scheduled(back_at, leads(target)),
                scheduled(back_at + SECOND, leads(target)),
            ]);
            from = until + rng.u64(5..12) * SECOND;
        }
    }

    /// Draws how snapshots are taken, and whether state machines are durable.
    fn draw_snapshots(&mut self, rng: &mut Rng) {
        self.takes_snapshots = rng.u32(0..8) > 0;
        self.has_durable_state = rng.u32(0..4) == 0;
        let tuning = &mut self.tuning;
        tuning.snapshot_entries = *pick(rng, &[5, 30, 200, 1000, u64::MAX]);
        tuning.snapshot_bytes = *pick(rng, &[2000, 30_000, u64::MAX]);
        tuning.snapshot_trail = *pick(rng, &[0, 0, 10, 200]);
        if tuning.snapshot_entries != 30 {
            self.take_snapshots_early();
        }
    }

    /// Lets nodes take a snapshot after this many entries, and then compact the whole log.
    pub(super) fn take_snapshots_every(&mut self, entries: u64) {
        self.takes_snapshots = true;
        (self.tuning.snapshot_entries, self.tuning.snapshot_trail) = (entries, 0);
        self.take_snapshots_early();
    }

    /// Lowers `snapshot_bytes`, so that nodes take a snapshot after `snapshot_entries` entries. Otherwise a node would
    /// also wait until these entries are as large as its last snapshot. In the simulator they usually are not: states
    /// are small, but commands are even smaller.
    fn take_snapshots_early(&mut self) {
        let tuning = &mut self.tuning;
        tuning.snapshot_bytes = tuning.snapshot_bytes.min(tuning.snapshot_entries.saturating_mul(COMMAND_BYTES));
    }

    /// Isolates nodes while the others compact their logs at once. Some of these nodes lead, and have entries that they
    /// cannot commit. When they install a snapshot later, processes crash and disks are slow.
    fn draw_install_faults(&mut self, rng: &mut Rng) {
        self.has_install_faults = true;
        self.think_time = 50 * MS;
        self.take_snapshots_every(*pick(rng, &[5, 20]));
        self.faults.clear();
        let mut at = 3 * SECOND;
        while at < HEALED_AT - 8 * SECOND {
            let lasts = rng.u64(500..4000) * MS;
            let one = rng.usize(0..self.nodes);
            let target = if rng.bool() { Target::LeaderOr(one) } else { Target::Machine(one) };
            let fault = match rng.u32(0..4) {
                0 => Fault::Crash { target, kind: Crash::PowerLoss, after: rng.u32(0..60), down: lasts },
                _ => Fault::Isolate { target, lasts },
            };
            self.faults.push(scheduled(at, fault));
            at += lasts + rng.u64(500..2500) * MS;
        }
    }

    /// Restarts a node twice, and then rolls its disk back to a time before both restarts. Its peers have then seen a
    /// higher boot number than the disk has.
    fn draw_old_disk(&mut self, rng: &mut Rng) {
        let (target, copied) = (Target::Machine(rng.usize(0..self.nodes)), rng.u64(6 * SECOND..30 * SECOND));
        let crash = Fault::Crash { target, kind: Crash::Kill, after: 0, down: 300 * MS };
        let old = scheduled(copied + 8 * SECOND, Fault::RollBack { target, copied, down: 300 * MS });
        self.faults.extend([scheduled(copied + SECOND, crash), scheduled(copied + 4 * SECOND, crash), old]);
    }

    /// Removes or demotes one voter after the other, and lets the leader lose power at that moment. In half of the
    /// cases, a slow disk and two more power losses follow, while the next leader is elected.
    fn draw_crashes_during_removals(&mut self, rng: &mut Rng) {
        self.has_change_faults = true;
        for step in 1..self.nodes as u64 {
            let (at, down) = (5 * SECOND * step + rng.u64(0..SECOND), rng.u64(100..1000) * MS);
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let ask = if rng.bool() { PlannedChange::Remove } else { PlannedChange::Demote };
            let removal = Fault::Change { at: target, ask, timeout: Some(4 * SECOND), twice: false };
            let crash = |after| Fault::Crash { target, kind: Crash::PowerLoss, after, down };
            let slow = Fault::SlowDisk { target, fsync: rng.u64(200..1500) * MS, lasts: 3 * SECOND };
            self.faults.push(scheduled(at, removal));
            self.faults.push(scheduled(at + rng.u64(0..40) * MS, crash(rng.u32(0..30))));
            if rng.bool() {
                self.faults.push(scheduled(at + SECOND, slow));
                self.faults.push(scheduled(at + SECOND + MS, crash(0)));
                self.faults.push(scheduled(at + rng.u64(2000..4000) * MS, crash(rng.u32(0..60))));
            }
        }
    }

    /// Lets members send empty messages to each other again and again, so that leaders receive some, too.
    fn draw_empty_messages(&mut self, rng: &mut Rng) {
        for at in (6 * SECOND..HEALED_AT - 2 * SECOND).step_by(SECOND as usize) {
            let from = rng.usize(0..self.nodes);
            let to = (from + rng.usize(1..self.nodes)) % self.nodes;
            self.faults.push(scheduled(at, Fault::Forge { from, to, forgery: Forgery::Empty }));
        }
    }

    /// Demotes all voters but one. That voter loses power again and again while its disk is slow: usually before its
    /// new term is durable, though its learners may know that term already.
    fn draw_sole_voter_crashes(&mut self, rng: &mut Rng) {
        (self.think_time, self.has_change_faults) = (50 * MS, false);
        self.faults.clear();
        for step in 1..self.nodes as u64 {
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let demotion =
                Fault::Change { at: target, ask: PlannedChange::Demote, timeout: Some(4 * SECOND), twice: false };
            self.faults.push(scheduled(3 * SECOND + 1500 * MS * step, demotion));
        }
        let mut at = 14 * SECOND;
        while at < HEALED_AT - 4 * SECOND {
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let (after, down) = (rng.u32(0..30), rng.u64(20..200) * MS);
            self.faults
                .push(scheduled(at, Fault::SlowDisk { target, fsync: rng.u64(100..500) * MS, lasts: 3 * SECOND }));
            self.faults.push(scheduled(at + MS, Fault::Crash { target, kind: Crash::PowerLoss, after, down }));
            at += rng.u64(300..1500) * MS;
        }
    }

    /// Lets clients create and use groups other than the first one.
    fn draw_groups(&mut self, rng: &mut Rng) {
        self.groups = *pick(rng, &[1, 2, 5]);
        // Peers are certain to detect an old copy of a disk only if it lacks data of the first group.
        self.faults.retain(|it| !matches!(it.fault, Fault::RollBack { .. } | Fault::Clone { .. }));
    }

    /// Lets a recovery lose groups that clients use: it continues from a node that was cut off before they were
    /// created. The recovered cluster creates groups again, at about the same indexes.
    fn draw_lost_groups(&mut self, rng: &mut Rng) {
        self.draw_remotes(rng);
        (self.groups, self.remotes) = (5, 3);
        let (survivor, from) = (rng.usize(0..self.nodes), rng.u64(1500..3500) * MS);
        let lost_at = rng.u64(8 * SECOND..20 * SECOND);
        self.faults = vec![
            scheduled(from, Fault::Isolate { target: Target::Machine(survivor), lasts: lost_at + SECOND - from }),
            scheduled(lost_at, Fault::LoseQuorum { survivor }),
        ];
    }

    /// Lets applications use locks in groups. One machine after the other is cut off, so that its copies move away, and
    /// some come back before its claims have expired.
    fn draw_locks_in_moving_groups(&mut self, rng: &mut Rng) {
        if self.lock_ttl.is_none() {
            self.draw_locks(rng);
        }
        (self.group_lock_ttl, self.group_pause) = (Some(7 * SECOND), PAUSE);
        (self.groups, self.replicas) = (5, if self.nodes > 3 { 3 } else { 2 });
        self.tuning.absence_timeout = Duration::from_millis(500);
        (self.has_node_sessions, self.session_ttl) = (self.edition >= 33, self.session_ttl.max(SECOND));
        for at in (6 * SECOND..HEALED_AT - 3 * SECOND).step_by(3 * SECOND as usize) {
            let (target, lasts) = (Target::Machine(rng.usize(0..self.nodes)), rng.u64(1000..2500) * MS);
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }

    /// The last machine is down again and again. Its copies move away, and each time that it returns, other nodes' copies
    /// move to it. In half of these runs, the applications of groups also fail on the first machine.
    fn draw_moving_and_failing_copies(&mut self, rng: &mut Rng) {
        self.draw_snapshots(rng);
        self.takes_snapshots = true;
        self.draw_locks_in_moving_groups(rng);
        (self.fails_copies, self.only_faulty) = (rng.bool(), Some(self.nodes - 1));
        let target = Target::Machine(self.nodes - 1);
        let crash = |at| {
            scheduled(at, Fault::Crash { target, kind: Crash::PowerLoss, after: 0, down: rng.u64(2000..4000) * MS })
        };
        self.faults = (6 * SECOND..HEALED_AT - 5 * SECOND).step_by(9 * SECOND as usize).map(crash).collect();
    }

    /// Lets the applications share shards, and write under them.
    fn draw_shards(&mut self, rng: &mut Rng) {
        self.draw_snapshots(rng);
        self.draw_locks(rng);
        (self.shards, self.fenced_percent) = (*pick(rng, &[2, 7, 16]), 30);
    }

    /// Skips time while nodes and clients hold locks, on leaders and on followers.
    fn draw_skipped_time(&mut self, rng: &mut Rng) {
        self.draw_snapshots(rng);
        self.draw_locks(rng);
        self.draw_remotes(rng);
        for _ in 0..12 {
            let machine = rng.usize(0..self.nodes);
            let target = *pick(rng, &[Target::LeaderOr(machine), Target::Machine(machine)]);
            let by = *pick(rng, &[1, 600, 86_400]) * SECOND;
            self.faults.push(scheduled(rng.u64(5 * SECOND..HEALED_AT), Fault::SkipTime { target, by }));
        }
    }

    /// Gives only some nodes a high `max_entry_bytes`, as if an operator had raised it on only a part of the cluster.
    /// So the next leader may permanently refuse a command that one leader accepted.
    fn draw_entry_limits(&mut self, rng: &mut Rng) {
        self.padding = self.padding.max(1000);
        let low = (0..self.machines()).filter(|_| rng.bool());
        self.entry_limits = low.map(|machine| (machine, self.padding as u64 / 2)).collect();
    }

    /// Lets reads be answered after their callers have given up and read again. Packets to and from one node are
    /// delayed by up to two election timeouts, and other clients write to the same objects meanwhile.
    fn draw_late_answers(&mut self, rng: &mut Rng) {
        (self.has_short_read_deadlines, self.think_time, self.clients) = (true, 50 * MS, 3);
        if self.edition >= 26 {
            // With the smallest messages, a follower would never catch up: it would receive entries no faster than
            // these clients propose them.
            self.tuning.max_message_bytes = self.tuning.max_message_bytes.max(16 << 10);
        }
        let timeout = self.tuning.election_timeout.as_nanos() as Time;
        for at in (5 * SECOND..HEALED_AT - 9 * SECOND).step_by(8 * SECOND as usize) {
            let slow_machine = rng.usize(0..self.nodes);
            let delay = rng.u64(timeout / 2..2 * timeout);
            for other in (0..self.nodes).filter(|other| *other != slow_machine) {
                self.faults.push(scheduled(at, Fault::SlowLink { one: slow_machine, other, delay, lasts: 7 * SECOND }));
            }
        }
    }

    /// Blocks the links to one node, but not those from it. The leader commits that node's calls, and compacts their
    /// entries. When the node gets the snapshot that contains them, its disk is slow: many calls must end before the
    /// application has the new state.
    fn draw_compacted_calls(&mut self, rng: &mut Rng) {
        (self.takes_snapshots, self.has_install_faults) = (true, false);
        self.think_time = 50 * MS;
        self.tuning.snapshot_entries = 5;
        self.tuning.snapshot_trail = 0;
        self.take_snapshots_early();
        self.faults.clear();
        for at in (6 * SECOND..HEALED_AT - 6 * SECOND).step_by(6 * SECOND as usize) {
            let machine = rng.usize(0..self.nodes);
            let (target, lasts) = (Target::Machine(machine), rng.u64(300..1500) * MS);
            let others = ((1 << self.nodes) - 1) & !(1 << machine);
            self.faults.extend([
                scheduled(at, Fault::Partition { mask: others, one_way: true, lasts }),
                scheduled(at + rng.u64(0..20) * MS, Fault::Burst { target, calls: 40 }),
                scheduled(at + lasts - MS, Fault::SlowDisk { target, fsync: 3 * SECOND, lasts: 4 * SECOND }),
            ]);
        }
    }

    /// Asks for transfers of leadership to a node whose disk is slow, so that this node lacks the leader's last
    /// entries, and the transfer fails. The calls have no deadline, and no other fault would end them.
    fn draw_slow_transfer_targets(&mut self, rng: &mut Rng) {
        self.think_time = 50 * MS;
        self.faults.retain(|scheduled| scheduled.at < 25 * SECOND);
        for at in (30 * SECOND..HEALED_AT - 4 * SECOND).step_by(4 * SECOND as usize) {
            let to = rng.usize(0..self.nodes);
            let leader = Target::LeaderOr((to + 1) % self.nodes);
            let slow = Fault::SlowDisk { target: Target::Machine(to), fsync: 3 * SECOND, lasts: 2 * SECOND };
            let transfer = Fault::Transfer { target: leader, to: Some(to), timeout: None };
            self.faults.push(scheduled(at, slow));
            self.faults.push(scheduled(at, Fault::Burst { target: leader, calls: rng.u32(1..20) }));
            self.faults.push(scheduled(at + rng.u64(1..30) * MS, transfer));
        }
    }

    /// Lets a proxy stop forwarding on existing connections between two machines, or between one machine and all
    /// others.
    fn draw_dead_connections(&mut self, rng: &mut Rng) {
        for _ in 0..*pick(rng, &[1, 3, 10]) {
            let (at, one) = (rng.u64(SECOND..HEALED_AT - SECOND), rng.usize(0..self.nodes));
            let all = rng.bool();
            let others = (0..self.nodes).filter(|other| *other != one && (all || *other == (one + 1) % self.nodes));
            self.faults.extend(others.map(|other| scheduled(at, Fault::Stall { one, other })));
        }
    }

    /// Breaks the leader's connections, lets a proxy close new ones, slows its disk, or suspends it: each for a part of
    /// an election timeout, and without any other fault.
    fn draw_brief_leader_faults(&mut self, rng: &mut Rng) {
        (self.keeps_leader, self.has_install_faults, self.has_change_faults) = (true, false, false);
        (self.tuning.election_timeout, self.tuning.heartbeat_interval) =
            (Duration::from_secs(1), Duration::from_millis(100));
        self.faults.clear();
        let mut at = LEADER_ELECTED_BY;
        while at < HEALED_AT - 2 * SECOND {
            let (target, lasts) = (Target::LeaderOr(rng.usize(0..self.nodes)), rng.u64(1..300) * MS);
            let fault = match rng.u32(0..6) {
                0 => Fault::Pause { target, lasts },
                1 => Fault::SlowDisk { target, fsync: lasts, lasts },
                2 | 3 => Fault::Reset { target, proxy_closes_for: lasts },
                _ => Fault::Reset { target, proxy_closes_for: 0 },
            };
            self.faults.push(scheduled(at, fault));
            at += rng.u64(1500..4000) * MS;
        }
    }

    /// Puts one machine behind NAT, or lets firewalls allow connections in one direction only: of any two machines, one
    /// can dial the other. A machine that is isolated for a while then needs a snapshot.
    fn draw_one_way_dialling(&mut self, rng: &mut Rng) {
        let mut order = (0..self.nodes).collect::<Vec<_>>();
        rng.shuffle(&mut order);
        let unreachable_count = if rng.bool() { 1 } else { self.nodes };
        for (at, to) in order.iter().enumerate().take(unreachable_count) {
            self.cannot_dial.extend(order[at + 1..].iter().map(|from| (*from, *to)));
        }
        self.take_snapshots_every(*pick(rng, &[5, 20]));
        for at in (5 * SECOND..HEALED_AT - 5 * SECOND).step_by(5 * SECOND as usize) {
            let (target, lasts) = (Target::Machine(order[0]), rng.u64(500..4000) * MS);
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }

    /// Makes a burst of calls on each isolated leader. When its links work again, it has entries that the other nodes
    /// lack.
    fn draw_bursts(&mut self, rng: &mut Rng) {
        self.sort_faults();
        let cut_off = self.faults.iter().filter_map(|it| match it.fault {
            Fault::Isolate { target: target @ Target::LeaderOr(_), .. } => Some((it.at, target)),
            _ => None,
        });
        let bursts = cut_off.map(|(at, target)| scheduled(at + MS, Fault::Burst { target, calls: rng.u32(20..120) }));
        let bursts = bursts.collect::<Vec<_>>();
        self.faults.extend(bursts);
    }

    /// Isolates the leader until the last fault ends, with pending calls that have no deadline. When its links work
    /// again, the other nodes have compacted their logs. So the former leader receives no entry that shows that its own
    /// entries are lost, not even from a later leader.
    fn draw_long_isolated_leader(&mut self, rng: &mut Rng) {
        self.has_install_faults = true;
        (self.clients, self.think_time) = (3, 50 * MS);
        self.take_snapshots_every(5);
        self.faults.retain(|scheduled| scheduled.at < 30 * SECOND);
        let target = Target::LeaderOr(rng.usize(0..self.nodes));
        let at = HEALED_AT - rng.u64(4000..7000) * MS;
        self.faults.push(scheduled(at, Fault::Isolate { target, lasts: HEALED_AT - at }));
    }

    fn first_edition(seed: u64, nodes: Option<usize>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let drawn = *pick(&mut rng, &[3, 3, 5, 5, 5, 4, 7]);
        let nodes = nodes.unwrap_or(drawn);
        let tuning = draw_tuning(&mut rng);
        let latency_max = *pick(&mut rng, &[MS, 5 * MS, 20 * MS]);
        let fsync_max = *pick(&mut rng, &[MS, 5 * MS, 30 * MS]);
        Self {
            seed,
            edition: 1,
            nodes,
            spares: 0,
            tuning,
            clients: rng.usize(1..=3),
            think_time: *pick(&mut rng, &[50 * MS, 150 * MS, THINK_MAX]),
            padding: *pick(&mut rng, &[0, 0, 100, 2000]),
            batch_bytes: *pick(&mut rng, &[1, 500, 1 << 18]),
            latency: (MS / 10, latency_max),
            fsync: (MS / 10, fsync_max),
            disk_bandwidth: Bandwidth::default(),
            link_bandwidth: Bandwidth::default(),
            is_idle: false,
            uses_files: rng.u32(0..3) == 0,
            lock_ttl: None,
            idle_periods: Vec::new(),
            remotes: 0,
            loses_answers: false,
            keyed_percent: 0,
            fenced_percent: 0,
            shards: 0,
            entry_limits: BTreeMap::new(),
            cannot_dial: BTreeSet::new(),
            groups: 0,
            group_pause: PAUSE,
            replicas: 0,
            group_lock_ttl: None,
            session_ttl: 0,
            takes_snapshots: false,
            has_durable_state: false,
            takes_bookmarks: false,
            has_spare_disks: false,
            has_install_faults: false,
            has_change_faults: false,
            has_names: false,
            has_short_read_deadlines: false,
            detects_process_ends: false,
            sees_exits: false,
            checks_replays: false,
            applies_in_steps: false,
            fails_copies: false,
            has_node_sessions: false,
            only_faulty: None,
            uses_tools: false,
            releases_locks_of_clients: false,
            keeps_leader: false,
            scaling: None,
            move_time: 0,
            has_slow_snapshots: false,
            commit_within: None,
            faults: draw_faults(&mut rng, nodes),
        }
    }
}

const FORGERIES: [Forgery; 6] = [
    Forgery::Gap,
    Forgery::LostLog,
    Forgery::UnknownEntries,
    Forgery::StaleReject,
    Forgery::Empty,
    Forgery::OldCommand,
];

pub(super) fn pick<'a, T>(rng: &mut Rng, from: &'a [T]) -> &'a T {
    &from[rng.usize(0..from.len())]
}

fn draw_tuning(rng: &mut Rng) -> Tuning {
    let heartbeat = rng.u64(40..120);
    let max_message_bytes = *pick(rng, &[500, 4000, 1 << 20]);
    Tuning {
        election_timeout: Duration::from_millis(heartbeat * rng.u64(5..11)),
        heartbeat_interval: Duration::from_millis(heartbeat),
        max_entry_bytes: 1 << 16,
        max_message_bytes,
        max_inflight_messages: *pick(rng, &[2, 16, 256]),
        max_uncommitted_bytes: *pick(rng, &[1 << 14, 1 << 26]).max(&max_message_bytes),
        max_unapplied_bytes: *pick(rng, &[1, 2000, 1 << 20]),
        entry_cache_bytes: *pick(rng, &[0, 1000, 1 << 20]),
        snapshot_entries: u64::MAX,
        snapshot_bytes: u64::MAX,
        snapshot_trail: 0,
        catch_up_entries: 0,
        log_bytes: 256 << 20,
        retention: None,
        remembered_retention_memory_bytes: None,
        snapshot_rate: 1 << 26,
        handshake_timeout: Duration::from_secs(5),
        max_clients: 4096,
        max_clients_per_address: 1024,
        insecure: false,
        admin_from: AdminFrom::Localhost,
        absence_timeout: Duration::from_secs(4),
        release_locks_on_exit: true,
        join_only: false,
    }
}

fn draw_faults(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let kinds = (0..FAULT_KINDS).filter(|_| rng.u32(0..3) == 0).collect::<Vec<_>>();
    let mut faults = Vec::new();
    if kinds.is_empty() {
        return faults;
    }
    if rng.u32(0..8) == 0 {
        return draw_formation_faults(rng, nodes);
    }
    let count = *pick(rng, &[3, 8, 15, 30, 60]);
    // Some runs have faults from the beginning. In most, the cluster can form first.
    let begin = *pick(rng, &[0, SECOND, 3 * SECOND]);
    for _ in 0..count {
        let at = rng.u64(begin..HEALED_AT - SECOND);
        let kind = kinds[rng.usize(0..kinds.len())];
        faults.push(scheduled(at, draw_fault(rng, kind, nodes, at)));
    }
    faults
}

pub(super) fn scheduled(at: Time, fault: Fault) -> ScheduledFault {
    ScheduledFault { since: Since::Beginning, at, fault }
}

/// Draws leadership transfers: none, few or many.
fn add_transfers(rng: &mut Rng, nodes: usize, faults: &mut Vec<ScheduledFault>) {
    let count = *pick(rng, &[0, 0, 2, 10, 40]);
    for _ in 0..count {
        let at = rng.u64(SECOND..HEALED_AT - SECOND);
        let machine = rng.usize(0..nodes);
        let target = if rng.u32(0..8) > 0 { Target::LeaderOr(machine) } else { Target::Machine(machine) };
        let to = rng.bool().then(|| rng.usize(0..nodes));
        let timeout = (rng.u32(0..4) > 0).then(|| rng.u64(1..60).pow(2) * MS);
        faults.push(scheduled(at, Fault::Transfer { target, to, timeout }));
    }
    // Some transfers go to a node that is suspended at that moment, and the call has no deadline.
    for _ in 0..*pick(rng, &[0, 0, 0, 2]) {
        let (at, to) = (rng.u64(5 * SECOND..HEALED_AT - 5 * SECOND), rng.usize(0..nodes));
        let target = Target::LeaderOr((to + 1) % nodes);
        faults.push(scheduled(at, Fault::Pause { target: Target::Machine(to), lasts: 4 * SECOND }));
        faults.push(scheduled(at + MS, Fault::Transfer { target, to: Some(to), timeout: None }));
    }
}

/// Disks are lost and links blocked while the cluster forms (rule M1).
fn draw_formation_faults(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let mut faults = Vec::new();
    for _ in 0..rng.usize(1..2 * nodes) {
        let (from, lasts) = (rng.usize(0..nodes), rng.u64(0..8 * SECOND));
        let to = (from + rng.usize(1..nodes)) % nodes;
        let fault = Fault::Cut { from, to, one_way: rng.u32(0..3) == 0, lasts };
        faults.push(scheduled(rng.u64(0..SECOND), fault));
    }
    for _ in 0..rng.usize(1..4) {
        let (at, kind) = (rng.u64(0..6 * SECOND), *pick(rng, &[0, 2, 11, 15, 15, 15]));
        faults.push(scheduled(at, draw_fault(rng, kind, nodes, at)));
    }
    faults
}

/// Nodes crash, and lose their disks or their links, between two steps of the cluster's formation (rule M1).
fn draw_faults_between_stages(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let draw_one = |rng: &mut Rng| {
        let (since, kind) = (Since::Stage(rng.u32(1..=2 * nodes as u32)), *pick(rng, &[0, 2, 6, 8, 11, 15]));
        ScheduledFault { since, at: rng.u64(0..50) * MS, fault: draw_fault(rng, kind, nodes, 0) }
    };
    (0..rng.usize(1..6)).map(|_| draw_one(rng)).collect()
}

/// All founders connect, except that one founder (`lost`) and a few late founders do not reach each other. When the
/// first node has stored who the members are, the late founders are cut off from the rest. Then `lost` loses its disk,
/// and its new process connects to the late founders. If a node took part as soon as it had connected to all founders,
/// each side could form a cluster (`engine::formation`).
fn draw_split_formation(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let mut others = (0..nodes).collect::<Vec<_>>();
    rng.shuffle(&mut others);
    let lost = others.swap_remove(0);
    let (late_founders, early) = others.split_at((nodes - 1) / 2);
    let mut faults = Vec::new();
    let apart_for = rng.u64(1000..2500) * MS;
    for &late in late_founders {
        faults.push(scheduled(0, Fault::Cut { from: lost, to: late, one_way: false, lasts: apart_for }));
        for &from in early {
            let fault = Fault::Cut { from, to: late, one_way: false, lasts: rng.u64(2000..8000) * MS };
            faults.push(ScheduledFault { since: Since::Stage(1), at: 0, fault });
        }
    }
    let fault = Fault::Wipe { target: Target::Machine(lost), down: rng.u64(1..300) * MS };
    faults.push(ScheduledFault { since: Since::Stage(1), at: rng.u64(200..1500) * MS, fault });
    faults
}

const FAULT_KINDS: u32 = 19;

fn draw_fault(rng: &mut Rng, kind: u32, nodes: usize, at: Time) -> Fault {
    let machine = rng.usize(0..nodes);
    let other = (machine + rng.usize(1..nodes)) % nodes;
    let target = if rng.bool() { Target::LeaderOr(machine) } else { Target::Machine(machine) };
    let lasts = rng.u64(0..100).pow(2) * MS;
    let down = rng.u64(1..70).pow(2) * MS;
    match kind {
        0 | 1 => Fault::Crash { target, kind: Crash::PowerLoss, after: rng.u32(0..60), down },
        2 => Fault::Crash { target, kind: Crash::Kill, after: rng.u32(0..60), down },
        3 => Fault::Close { target, drain: rng.u64(0..2) * rng.u64(0..SECOND), down },
        4 => Fault::Pause { target, lasts },
        5 => Fault::BlockApplication { target, lasts },
        6 => Fault::Partition { mask: rng.u32(1..(1 << nodes) - 1), one_way: false, lasts },
        7 => Fault::Partition { mask: rng.u32(1..(1 << nodes) - 1), one_way: true, lasts },
        8 => Fault::Cut { from: machine, to: other, one_way: rng.bool(), lasts },
        9 => Fault::SlowLink { one: machine, other, delay: rng.u64(1..1000) * MS, lasts },
        10 => Fault::Loss { per_mille: *pick(rng, &[5, 50, 300]), lasts },
        11 => Fault::Break { one: machine, other },
        12 => Fault::SlowDisk { target, fsync: rng.u64(1..2000) * MS, lasts },
        13 => Fault::FailDisk { target, down },
        14 if rng.bool() => Fault::SetWallClock { target, by: rng.i64(-100..100) * SECOND as i64 },
        14 => Fault::Sleep { target, by: rng.u64(1..20) * SECOND },
        15 if rng.bool() => Fault::Wipe { target, down },
        15 => Fault::WrongMembers { target, fewer: rng.bool(), down },
        16 => Fault::RollBack { target, copied: rng.u64(0..=at), down },
        17 => Fault::Forge { from: machine, to: other, forgery: *pick(rng, &FORGERIES) },
        _ => Fault::Clone { target, copied: rng.u64(0..=at), lasts: lasts + SECOND },
    }
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use super::super::trace::hash_pair;
    use super::*;

    /// A seed in the corpus keeps its plan, whatever later editions draw.
    #[test]
    fn an_edition_keeps_its_plans() {
        let drawn = |edition| {
            let plans = (0..200).map(|seed| Plan::of_edition(seed, edition));
            plans.fold(0, |sum, plan| {
                let sum = hash_pair(sum, (plan.nodes * 10 + plan.clients) as u64);
                let sum = if edition < 17 { sum } else { hash_pair(sum, plan.think_time) };
                plan.faults.iter().fold(sum, |sum, fault| hash_pair(sum, fault.at))
            })
        };
        assert_eq!((drawn(1), drawn(2)), (0xb459eed0f8dba80b, 0x9b62ac3fbbe5ea9b));
        assert_eq!(
            (drawn(3), drawn(4), drawn(5), drawn(6), drawn(7), drawn(8), drawn(9)),
            (
                drawn(2),
                0x00c66fb9b10e60f9,
                0x896d93506a4cbdf3,
                0xe863b044bae60b35,
                0xf13f60d2801fc9af,
                0xe5618d559e6e330a,
                0x78e36e22218d0530,
            ),
        );
        assert_eq!(drawn(10), 0x0f538f1e9af3d94f);
        assert_eq!((drawn(11), drawn(12)), (drawn(10), 0x296d3a5a391ba944));
        assert_eq!(drawn(13), 0x2590720255e785b1);
        assert_eq!((drawn(14), drawn(15)), (0xf606190d4bb8759f, drawn(14)));
        assert_eq!(drawn(16), 0x079ccb8197378d77);
        assert_eq!(drawn(17), 0x16c58f3910eeb2dd);
        assert_eq!(drawn(18), 0x80858fad0e3ac94f);
        assert_eq!(drawn(19), 0x5e31a9a41639a10a);
        assert_eq!(drawn(20), 0xeb3af03257dbe104);
        assert_eq!(drawn(21), drawn(20));
        assert_eq!(drawn(22), 0x82ef9b3c09190c36);
        assert_eq!(drawn(23), drawn(22));
        assert_eq!(drawn(24), drawn(22));
        assert_eq!(drawn(25), 0x919099561cd2a4aa);
        assert_eq!(drawn(26), drawn(25));
        assert_eq!(drawn(27), drawn(25));
        assert_eq!(drawn(28), drawn(25));
        assert_eq!(drawn(29), drawn(25));
        assert_eq!(drawn(30), drawn(25));
        assert_eq!(drawn(31), 0xa776f269c6405152);
        assert_eq!(drawn(32), 0x68002ab2955bd25a);
        assert_eq!(drawn(33), 0x39a99a663288b9da);
        assert_eq!(drawn(34), drawn(33));
        assert_eq!((drawn(35), drawn(36)), (0x531255cbf0c648a7, 0xcf0be1b8b1e0a306));
        assert_eq!(drawn(37), 0x3aa32d9648851452);
        assert_eq!(drawn(38), 0x515f474cc4d89b08);
        assert_eq!(drawn(39), 0xa4509f14bd3690f3);
        assert_eq!(drawn(40), drawn(39));
        assert_eq!(drawn(41), 0x78d4b3093b8ebabe);
        assert_eq!(drawn(42), 0xe7e8199012119909);
        assert_eq!(drawn(43), drawn(42));
        assert_eq!(drawn(44), 0x088675108043840d);
        assert_eq!(EDITION, 44, "a new edition needs a line of its own here");
    }
}
