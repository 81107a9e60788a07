//! What work costs: the bandwidth of disks and links, and the plans in which checkers count the work. In a *loaded*
//! run, calls come at a fixed share of the cluster's capacity, whatever the answers are. In an *idle* run, no call
//! comes for half a minute.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use prost::Message as _;

use super::clock::{MS, SECOND, Time};
use super::machine::Process;
use super::network::{MachineId, Packet};
use super::{ScheduledEvent, World};
use crate::checkers::event::{FinalLog, IdleWork, MachineEvent};
use crate::engine::MAIN_LOG;
use crate::plan::{Crash, Fault, IdlePeriod, LAST_CALLS, LEADER_ELECTED_BY, Plan, Target, pick, scheduled};
use crate::storage::WriteBatch;

/// How many commands the disks or the links of a loaded run can carry in a second. It is low, so that such a run takes
/// no longer than others.
pub const CAPACITY_PER_S: u64 = 40;

/// The timeout of the calls of a [`Fault::Load`].
pub const LOAD_TIMEOUT: Time = 3 * SECOND;

/// The commands of a loaded run are padded with up to this many bytes.
const LOAD_PADDING: usize = 2000;

/// The bytes of such a command in a log or a message, on average.
const LOAD_COMMAND_BYTES: u64 = LOAD_PADDING as u64 / 2 + 120;

/// The bytes of a packet without a Raft message or a command, and of a write without entries.
const SMALL_BYTES: usize = 32;

/// The time without calls in an idle run.
const IDLE: Range<Time> = 12 * SECOND..44 * SECOND;

/// The part of that time in which work is counted. Before it, the last calls end, replicas move, and each group's
/// leader makes way for the preferred one, for which it has two attempts, ten seconds apart.
pub const SETTLED: Range<Time> = 38 * SECOND..IDLE.end;

/// How many bytes a disk or a link carries in a second; `None` for any number.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bandwidth(Option<u64>);

impl Bandwidth {
    /// How long these bytes take. They are counted only if there is a limit.
    pub fn time_for(self, bytes: impl FnOnce() -> usize) -> Time {
        self.0.map_or(0, |per_s| bytes() as u64 * SECOND / per_s)
    }
}

/// About how many bytes a packet has on the wire.
pub fn packet_bytes(packet: &Packet) -> usize {
    match packet {
        Packet::Raft(_, outgoing) => outgoing.size().bytes,
        Packet::Forward(_, command) => command.as_bytes().len(),
        _ => SMALL_BYTES,
    }
}

/// About how many bytes a batch has on the disk.
pub fn batch_bytes(batch: &WriteBatch) -> usize {
    SMALL_BYTES
        + batch.groups.iter().flat_map(|write| write.entries.iter()).map(|entry| entry.encoded_len()).sum::<usize>()
}

impl Plan {
    /// Limits the disks and links, but leaves them faster than the clients need.
    pub(crate) fn draw_bandwidths(&mut self, rng: &mut Rng) {
        self.disk_bandwidth = Bandwidth(Some(*pick(rng, &[1 << 20, 10 << 20])));
        self.link_bandwidth = Bandwidth(Some(*pick(rng, &[1 << 20, 10 << 20])));
    }

    /// Makes this a loaded run. Its load is 60 % of the capacity, with the calls of the ordinary clients. Twice, all
    /// disks pause, one disk is slow, or the load is three times the capacity.
    pub(crate) fn draw_load(&mut self, rng: &mut Rng) {
        (self.clients, self.think_time, self.padding) = (1, 400 * MS, LOAD_PADDING);
        (self.latency, self.fsync) = ((MS / 10, 5 * MS), (MS / 10, 5 * MS));
        let tuning = &mut self.tuning;
        (tuning.election_timeout, tuning.heartbeat_interval) = (Duration::from_secs(1), Duration::from_millis(100));
        // The size of a message is also a node's smallest budget for commands in flight. As in production, the disks
        // write that much in a fraction of an election timeout.
        (tuning.max_message_bytes, tuning.max_inflight_messages, tuning.max_uncommitted_bytes) = (4000, 256, 1 << 26);
        let limit = Bandwidth(Some(CAPACITY_PER_S * LOAD_COMMAND_BYTES));
        if rng.u32(0..3) > 0 {
            self.disk_bandwidth = limit;
        } else {
            self.link_bandwidth = limit;
        }
        let machine = rng.usize(0..self.nodes);
        let target = *pick(rng, &[None, None, Some(Target::Machine(machine)), Some(Target::LeaderOr(machine))]);
        let load = |at: Time, percent, lasts| scheduled(at, Fault::Load { target, percent, lasts });
        self.faults = vec![load(LEADER_ELECTED_BY, 48, LAST_CALLS - LEADER_ELECTED_BY)];
        for at in [9 * SECOND, 31 * SECOND] {
            let slow = |machine, fsync, lasts| {
                scheduled(at, Fault::SlowDisk { target: Target::Machine(machine), fsync, lasts })
            };
            match rng.u32(0..3) {
                0 => self.faults.extend((0..self.nodes).map(|machine| slow(machine, 6 * SECOND, SECOND))),
                1 => self.faults.push(slow(rng.usize(0..self.nodes), 2500 * MS, 5 * SECOND)),
                _ => self.faults.push(load(at, 240, 8 * SECOND)),
            }
        }
    }

    /// Makes this an idle run, with groups. Before the calls end, a node may crash, and stay down until they begin again.
    pub(crate) fn draw_idleness(&mut self, rng: &mut Rng) {
        (self.is_idle, self.groups, self.replicas) = (true, *pick(rng, &[2, 5]), *pick(rng, &[0, 0, 2, 3]));
        self.idle_periods = vec![IdlePeriod { from: IDLE.start, until: IDLE.end, keeps_locks: false }];
        self.faults.clear();
        // A seed keeps the plan of the `edition` under which it was recorded. Before 32, only half of the runs had the
        // crash, and the node soon returned.
        if rng.bool() || self.edition >= 32 {
            let target = Target::Machine(rng.usize(0..self.nodes));
            let down = rng.u64(100..2000) * MS;
            let at = rng.u64(5 * SECOND..IDLE.start - down);
            let down = if self.edition >= 32 && rng.u32(0..3) > 0 { IDLE.end - at } else { down };
            self.faults.push(scheduled(at, Fault::Crash { target, kind: Crash::PowerLoss, after: 0, down }));
        }
    }

    /// Whether this is a loaded run.
    pub fn is_loaded(&self) -> bool {
        self.faults.iter().any(|it| matches!(it.fault, Fault::Load { .. }))
    }
}

impl World {
    /// Makes the next call of the [`Fault::Load`] with this number.
    pub(crate) fn continue_load(&mut self, number: usize) {
        let planned = self.plan.faults[number];
        let Fault::Load { target, percent, lasts } = planned.fault else { return };
        // The average pause gives `percent` of `CAPACITY_PER_S` calls in a second.
        let next = self.now + self.rng.u64(0..2 * SECOND * 100 / (percent * CAPACITY_PER_S));
        if next < planned.at + lasts {
            self.schedule(next, ScheduledEvent::Load(number));
        }
        let machine = target.map(|target| self.resolve(target)).unwrap_or_else(|| self.rng.usize(0..self.plan.nodes));
        if self.may_call(machine) {
            let call = self.write_new_register(machine, LOAD_TIMEOUT);
            self.report(machine, &MachineEvent::LoadCalled { call });
            self.wake_soon(machine);
        }
    }

    /// Reports work to the checkers, if this is an idle run that has settled.
    pub(super) fn report_idle_work(&mut self, machine: MachineId, work: impl FnOnce() -> Option<IdleWork>) {
        if self.plan.is_idle && SETTLED.contains(&self.now) {
            work().into_iter().for_each(|work| self.report(machine, &MachineEvent::WorksWhileIdle(work)));
        }
    }

    /// The logs of all groups that a process applies.
    pub(super) fn final_logs(&self, process: &Process) -> Vec<FinalLog> {
        let groups = process.groups.applications.keys().copied().chain([MAIN_LOG]);
        let tick = self.plan.tuning.tick_interval().as_millis() as Time * MS;
        // The node's backoff doubles with each failure in a row. Three more seconds let the next attempt end.
        let is_retried = |(failures, at): &(u32, Time)| at + (40 << failures.min(&5)) * tick + 3 * SECOND < self.now;
        let logs = groups.filter_map(|group| process.node.group(group)).map(|replica| {
            let group = replica.group;
            let status = replica.engine.status();
            // The last entries may not be on the disk yet.
            let read = |index| process.persister.reader.entries(group, index, index + 1, u64::MAX).ok()?.pop();
            let applied = if group == MAIN_LOG { process.application.applied } else { status.applied };
            let bytes_from = |first| (first..=applied).map_while(read).map(|entry| entry.data.len() as u64).sum();
            FinalLog {
                machine: process.pid.machine,
                group,
                bytes: bytes_from(status.first_index + self.plan.tuning.snapshot_trail),
                bytes_with_trail: bytes_from(status.first_index),
                allowance: if self.plan.has_spare_disks { status.snapshot_bytes } else { 0 },
                is_taking_snapshot: replica.engine.is_taking_snapshot(),
                awaits_retry: !process.application.failed_snapshots.get(&group).is_none_or(is_retried),
            }
        });
        logs.collect()
    }
}
