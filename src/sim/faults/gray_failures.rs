//! Partial failures: disks that hang permanently or are all slow, a node that takes long to catch up, a build that is
//! going to be refused, and a partial network partition. Once such a fault has lasted for a while, an operator trusts
//! the status of some node, and stops as many healthy machines as it tolerates. `checkers::liveness::progress` checks
//! that commands commit nevertheless. In other runs, applications stall, and `checkers::liveness::stalls` checks who
//! leads.

use std::time::Duration;

use fastrand::Rng;

use crate::engine::{HUNG_WRITE_ELECTION_TIMEOUTS, NodeId};
use crate::node::health::impairments::Impairment;
use crate::plan::{Crash, FAULTS_END_AT, Fault, Plan, Target, pick, scheduled};
use crate::world::World;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::network::MachineId;

const ELECTION_TIMEOUT: Time = 200 * MS;

/// When the faults begin. Those of disks last until everything is healed.
pub const FAULTS_BEGIN: Time = 10 * SECOND;

/// After a fault has lasted this long, every status takes it into account. A hung write is noticed last, and reports
/// take a moment.
const SHOWN_WITHIN: Time = (HUNG_WRITE_ELECTION_TIMEOUTS as Time + 5) * ELECTION_TIMEOUT;

/// On healthy disks, a command commits within this time: a hung leader hands over, its successor may lose the election,
/// and votes may be split.
const COMMIT_WITHIN: Time = 25 * ELECTION_TIMEOUT;

/// On slow disks, this many writes may come on top. An election that fails because its candidate expected quicker
/// voters takes six, and the next one, with the first command, six more.
const WRITES_PER_FAILOVER: Time = 12;

/// When slow snapshots arrive. The leader keeps its log until then, which `checkers::costs::memory` allows only for a
/// while.
pub const SLOW_SNAPSHOTS_ARRIVE: Time = FAULTS_BEGIN + 17 * SECOND;

/// The time of a write on a disk that hangs permanently.
pub const FOR_GOOD: Time = 1000 * SECOND;

/// How long a stalled application is blocked. The blocks of other runs are shorter.
pub const STALL_LASTS: Time = 20 * SECOND;

impl Plan {
    /// Makes this a run without faults, in which commands must keep committing.
    pub(super) fn draw_steady_load(&mut self, rng: &mut Rng) {
        (self.clients, self.think_time, self.padding) = (2, 150 * MS, 2000);
        (self.latency, self.fsync) = ((MS / 10, 5 * MS), (MS / 10, 5 * MS));
        let tuning = &mut self.tuning;
        tuning.election_timeout = Duration::from_nanos(ELECTION_TIMEOUT);
        tuning.heartbeat_interval = tuning.election_timeout / 4;
        // A leader that cannot store reaches its limit of uncommitted bytes within seconds.
        (tuning.max_message_bytes, tuning.max_inflight_messages, tuning.max_uncommitted_bytes) = (4000, 256, 1 << 15);
        self.detects_process_ends = rng.bool();
        self.groups = *pick(rng, &[0, 0, 2]);
        self.faults.clear();
        self.commit_within = Some(COMMIT_WITHIN);
    }

    /// Makes this a run in which two machines cannot reach each other, and the operator asks a third.
    pub(crate) fn draw_partial_partition(&mut self, rng: &mut Rng) {
        self.draw_steady_load(rng);
        let asked = rng.usize(0..self.nodes);
        let [from, to] = [1, 2].map(|offset| (asked + offset) % self.nodes);
        self.add_at_beginning(Fault::Cut { from, to, one_way: rng.bool(), lasts: FAULTS_END_AT - FAULTS_BEGIN });
        // A partitioned link drops its packets, so its ends notice it only by the silence.
        self.faults.push(scheduled(FAULTS_BEGIN + 4 * SHOWN_WITHIN, Fault::StopTolerated { asked }));
    }

    /// Makes this a run with partial failures.
    pub(crate) fn draw_partial_failures(&mut self, rng: &mut Rng) {
        self.draw_steady_load(rng);
        let machine = rng.usize(0..self.nodes);
        let leader = Target::LeaderOr(machine);
        let lasts = FAULTS_END_AT - FAULTS_BEGIN;
        let mut shown_at = FAULTS_BEGIN + SHOWN_WITHIN;
        match rng.u32(0..6) {
            0 => self.add_at_beginning(Fault::HangDisk { target: leader }),
            1 => {
                // The leader can never admit the machine that restarts, because it cannot store that start.
                self.add_at_beginning(Fault::HangDisk { target: leader });
                let target = Target::Machine(machine);
                let down = ELECTION_TIMEOUT;
                let at = FAULTS_BEGIN + rng.u64(1..8) * ELECTION_TIMEOUT;
                self.faults.push(scheduled(at, Fault::Crash { target, kind: Crash::Kill, after: 0, down }));
            }
            2 => self.add_at_beginning(Fault::HangDisk { target: Target::Machine(machine) }),
            3 => self.add_at_beginning(Fault::DeployFaultyBuild { machine, refused_after: SHOWN_WITHIN + SECOND }),
            4 => {
                // It misses a snapshot, which then takes long to arrive. The trail spares the other followers one.
                let target = Target::Machine(machine);
                let down = 5 * SECOND;
                self.add_at_beginning(Fault::Crash { target, kind: Crash::Kill, after: 0, down });
                self.take_snapshots_every(20);
                (self.has_slow_snapshots, self.tuning.snapshot_trail) = (true, 20);
                shown_at += down;
            }
            _ => {
                // In some runs one disk stays healthy. As a candidate, that node knows nothing of slow writes.
                let fsync = *pick(rng, &[12, 30, 60, 90]) * ELECTION_TIMEOUT / 10;
                let sound = rng.bool().then_some(machine);
                for slow in (0..self.nodes).filter(|other| Some(*other) != sound) {
                    self.add_at_beginning(Fault::SlowDisk { target: Target::Machine(slow), fsync, lasts });
                }
                self.commit_within = Some(COMMIT_WITHIN + WRITES_PER_FAILOVER * fsync);
            }
        }
        self.faults.push(scheduled(shown_at, Fault::StopTolerated { asked: rng.usize(0..self.nodes) }));
    }

    /// Makes this a run in which applications stall: mostly that of the leader, and any number of the others.
    pub(crate) fn draw_stalls(&mut self, rng: &mut Rng) {
        self.draw_steady_load(rng);
        // All callers may be on stalled machines.
        self.commit_within = None;
        let leader = (rng.u32(0..4) > 0).then_some(Target::LeaderOr(0));
        let others = (rng.usize(0..=self.nodes)..self.nodes).map(Target::Machine);
        for target in others.chain(leader) {
            self.add_at_beginning(Fault::BlockApplication { target, lasts: STALL_LASTS });
        }
    }

    /// The machines whose applications [`Self::draw_stalls`] stalls.
    pub fn stalled_applications(&self) -> Vec<Target> {
        let targets = self.faults.iter().filter_map(|scheduled| match scheduled.fault {
            Fault::BlockApplication { target, lasts: STALL_LASTS } if scheduled.at == FAULTS_BEGIN => Some(target),
            _ => None,
        });
        targets.collect()
    }

    /// Makes this a run in which all applications stall together, as at a breakpoint. The leader's resumes last.
    pub(crate) fn draw_common_stall(&mut self, rng: &mut Rng) {
        self.draw_steady_load(rng);
        self.commit_within = None;
        for target in (0..self.nodes).map(Target::Machine) {
            self.add_at_beginning(Fault::BlockApplication { target, lasts: STALL_LASTS });
        }
        self.prolong_stall_of_leader(rng.u64(0..2 * SECOND));
    }

    /// Lets the leader's application resume `delay` after the others.
    pub(crate) fn prolong_stall_of_leader(&mut self, delay: Time) {
        self.add_at_beginning(Fault::BlockApplication { target: Target::LeaderOr(0), lasts: STALL_LASTS + delay });
    }

    fn add_at_beginning(&mut self, fault: Fault) {
        self.faults.push(scheduled(FAULTS_BEGIN, fault));
    }
}

impl World {
    /// Starts a machine again with a build that is never accepted, and ends after a while. It stays down then.
    pub(super) fn deploy_faulty_build(&mut self, machine: MachineId, refused_at: Time) {
        self.machines[machine].faults.build_refused_at = Some(refused_at);
        self.kill(machine, 100 * MS);
    }

    /// Whether the build on this machine passes the checks of its start.
    pub(crate) fn has_sound_build(&self, machine: MachineId) -> bool {
        self.machines[machine].faults.build_refused_at.is_none_or(|at| at <= self.now)
    }

    /// Stops as many machines as the node on `asked` says that the cluster tolerates. The operator is unlucky, and takes
    /// only machines without a fault: first those that reach all others, and of them the leader.
    pub(super) fn stop_tolerated(&mut self, asked: MachineId) {
        if self.machines[asked].process.is_none() {
            return;
        }
        // The cluster tolerates the loss of all working members beyond a majority.
        let working = self.plan.nodes - self.impairments_shown_on(asked).len();
        let tolerated = working.saturating_sub(self.plan.nodes / 2 + 1);
        let leader = self.resolve(Target::LeaderOr(asked));
        let mut sound = (0..self.plan.nodes).filter(|machine| self.is_sound(*machine)).collect::<Vec<_>>();
        let has_blocked_link = |machine| (0..self.plan.nodes).any(|other| self.network.has_partition(machine, other));
        sound.sort_by_key(|machine| (has_blocked_link(*machine), *machine != leader));
        sound.into_iter().take(tolerated).for_each(|machine| self.kill(machine, FOR_GOOD));
    }

    /// Whether a machine could carry the cluster: its process runs, its disk does not hang, it waits for no slow
    /// snapshot, and its build will not be refused. The simulator knows that by itself, and asks no node.
    fn is_sound(&self, machine: MachineId) -> bool {
        let state = &self.machines[machine];
        let is_hung = state.faults.slow_disk.is_some_and(|(fsync, _)| fsync == FOR_GOOD);
        let receives = |until: Time| self.plan.has_slow_snapshots && until >= SLOW_SNAPSHOTS_ARRIVE;
        let is_current = state.process.as_ref().is_some_and(|process| !receives(process.network.receives_until));
        is_current && !is_hung && self.has_sound_build(machine)
    }

    /// The members that the status of the node on this machine does not count.
    pub(crate) fn impairments_shown_on(&self, machine: MachineId) -> Vec<(NodeId, Impairment)> {
        let Some(process) = &self.machines[machine].process else { return Vec::new() };
        let node = &process.node;
        let routes = process.network.routes();
        let members = node.main_log().engine.membership().members.keys();
        members.filter_map(|id| Some((*id, node.impairment_of(*id, &routes)?))).collect()
    }
}
