//! Begins and ends the faults of a plan.
//!
//! A machine is *written off* if its node is no longer expected to take part, for example because its disk was wiped,
//! rolled back or cloned.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::eraftpb::{Entry, Message, MessageType};

use super::gray_failures::FOR_GOOD;
use crate::app_channel::Request;
use crate::checkers::event::MachineEvent;
use crate::engine::{BOOTSTRAP, NodeId};
use crate::plan::{Crash, FAULTS_END_AT, Fault, Forgery, Target};
use crate::world::clock::{Clock, MS, SECOND};
use crate::world::disk::Disk;
use crate::world::machine::{Machine, StorageImage};
use crate::world::network::{MachineId, Packet, event_of_packet, route_changed_event};
use crate::world::{ScheduledEvent, World};

/// How far a forged message's index is beyond the receiver's log. The log cannot grow that far before it is delivered.
const FAR_AHEAD: u64 = 1_000_000;

impl World {
    /// Begins the fault at position `number` in the plan. Most faults that last for a while schedule their `end_fault`.
    pub(crate) fn begin_fault(&mut self, number: usize) {
        let fault = self.plan.faults[number].fault;
        self.trace.note(self.now, &[12, number as u64], || format!("FAULT {fault:?}"));
        match fault {
            Fault::Crash { target, kind, after, down } => {
                self.update_process(target, |process| {
                    (process.planned_end.crash, process.planned_end.down) = (Some((after, kind)), down)
                });
            }
            Fault::ScaleIn { machine, departure } => self.scale_in(machine, departure),
            Fault::SeedReturns { machine, has_disk } => self.return_seed(machine, has_disk),
            Fault::SkipTime { target, by } => self.skip_time(self.resolve(target), by),
            Fault::Burst { target, calls } => self.burst(target, calls),
            Fault::Load { .. } => self.continue_load(number),
            Fault::Transfer { target, to, timeout } => self.request_transfer(target, to, timeout),
            Fault::Close { target, drain, down } => {
                let machine = self.update_process(target, |process| {
                    process.queues.inbox.requests.push(Request::Close { drain: Duration::from_nanos(drain) });
                    process.planned_end.down = down;
                });
                self.wake_soon(machine);
            }
            Fault::Pause { target, lasts } => {
                let machine = self.resolve(target);
                let until = self.machines[machine].faults.paused_until.max(self.now + lasts);
                self.machines[machine].faults.paused_until = until;
                for other in 0..self.machines.len() {
                    self.network.between(machine, other).into_iter().for_each(|id| self.schedule_silence_checks(id));
                }
                self.schedule(self.now + lasts, ScheduledEvent::FaultEnds(number));
            }
            Fault::BlockApplication { target, lasts } => {
                let machine = self.resolve(target);
                let until = self.machines[machine].faults.blocked_until.max(self.now + lasts);
                self.machines[machine].faults.blocked_until = until;
                self.schedule(self.now + lasts, ScheduledEvent::FaultEnds(number));
            }
            Fault::Isolate { target, lasts } => {
                let inside = self.resolve(target);
                let mask = 1 << inside;
                // When the fault ends, another machine may lead. So the fault is replaced by one that names the
                // machine.
                self.plan.faults[number].fault = Fault::Partition { mask, one_way: false, lasts };
                self.begin_fault(number);
            }
            Fault::Partition { lasts, .. } | Fault::Cut { lasts, .. } => {
                for (from, to) in self.links_blocked_by(fault) {
                    self.network.link(from, to).blocked += 1;
                }
                let ids = self.network.connections.keys().copied().collect::<Vec<_>>();
                ids.into_iter().for_each(|id| self.schedule_silence_checks(id));
                self.schedule(self.now + lasts, ScheduledEvent::FaultEnds(number));
            }
            Fault::SlowLink { one, other, delay, lasts } => {
                self.network.link(one, other).delay = delay;
                self.network.link(other, one).delay = delay;
                [one, other].into_iter().for_each(|machine| self.report(machine, &MachineEvent::LinkSlows));
                self.schedule(self.now + lasts, ScheduledEvent::FaultEnds(number));
            }
            Fault::Loss { per_mille, lasts } => {
                self.network.loss_per_mille = per_mille;
                self.schedule(self.now + lasts, ScheduledEvent::FaultEnds(number));
            }
            Fault::Break { one, other } => self.break_connections(one, other),
            Fault::Duplicate { target, lasts } => self.schedule_duplicates(self.resolve(target), lasts),
            Fault::Reset { target, proxy_closes_for } => {
                let machine = self.resolve(target);
                self.reset_connections(machine, proxy_closes_for);
            }
            Fault::Stall { one, other } => self.stall_connections(one, other),
            Fault::SlowDisk { target, fsync, lasts } => {
                let machine = self.resolve(target);
                self.machines[machine].faults.slow_disk = Some((fsync, self.now + lasts));
            }
            Fault::HangDisk { target } => {
                let machine = self.resolve(target);
                self.machines[machine].faults.slow_disk = Some((FOR_GOOD, FAULTS_END_AT));
            }
            Fault::DeployFaultyBuild { machine, refused_after } => {
                self.deploy_faulty_build(machine, self.now + refused_after);
                self.schedule(self.now + refused_after, ScheduledEvent::FaultEnds(number));
            }
            Fault::StopTolerated { asked } => self.stop_tolerated(asked),
            Fault::FailDisk { target, down } => {
                let machine = self.update_process(target, |process| process.planned_end.down = down);
                self.machines[machine].faults.disk_fails = self.machines[machine].process.is_some();
            }
            Fault::Sleep { target, by } => {
                let machine = self.resolve(target);
                self.machines[machine].clock.jump(by);
                self.wake_soon(machine);
            }
            Fault::SetWallClock { target, by } => {
                let machine = self.resolve(target);
                self.machines[machine].clock.shift_wall(by);
            }
            Fault::Damage { target, file, damage, down } => self.damage_file(target, file, damage, down),
            Fault::DamageSnapshots { machine, damage } => self.damage_snapshots(machine, damage),
            Fault::TakeSnapshots { machine } => self.request_snapshots(machine),
            Fault::Wipe { target, down } => self.replace_disk(target, StorageImage::default(), down),
            Fault::RollBack { target, copied, down } => self.roll_back(number, target, copied, down),
            Fault::Clone { target, copied, lasts } => self.run_clone(number, target, copied, lasts),
            Fault::StartClone { machine, copied } => self.start_clone(machine, copied),
            Fault::StopClone { machine } => self.stop_clone(machine),
            Fault::Forge { from, to, forgery } => self.forge(from, to, forgery),
            Fault::WrongMembers { target, fewer, down } => self.start_with_wrong_members(number, target, fewer, down),
            Fault::Change { at, ask, timeout, twice } => self.request_change(at, ask, timeout, twice),
            Fault::LoseQuorum { survivor } => self.lose_quorum(survivor),
            Fault::Move { machine, down } => self.move_node(machine, down),
            Fault::MoveAll { down } => self.move_all(down),
            Fault::ForeignCluster(foreign) => self.start_foreign_cluster(foreign),
            Fault::Readdress { swaps, down } => self.readdress(swaps, down),
        }
    }

    /// Ends the fault at position `number` in the plan. Pauses end by their deadlines, so they are only reported.
    pub(crate) fn end_fault(&mut self, number: usize) {
        let fault = self.plan.faults[number].fault;
        self.trace.note(self.now, &[13, number as u64], || format!("end of FAULT {fault:?}"));
        match fault {
            Fault::Pause { .. } | Fault::BlockApplication { .. } => {
                for machine in 0..self.machines.len() {
                    self.report(machine, &MachineEvent::Resumed);
                }
            }
            // `heal` has already ended this fault.
            _ if self.now >= FAULTS_END_AT => {}
            Fault::Partition { .. } | Fault::Cut { .. } => {
                for (from, to) in self.links_blocked_by(fault) {
                    let link = self.network.link(from, to);
                    link.blocked = link.blocked.saturating_sub(1);
                }
                self.deliver_stalled();
            }
            Fault::SlowLink { one, other, .. } => {
                self.network.link(one, other).delay = 0;
                self.network.link(other, one).delay = 0;
            }
            Fault::Loss { .. } => self.network.loss_per_mille = 0,
            Fault::Clone { .. } => self.end_clones(),
            Fault::DeployFaultyBuild { machine, .. } => self.kill(machine, FOR_GOOD),
            // A process that still runs with the wrong list is restarted with the right one.
            Fault::WrongMembers { target, .. } => {
                let machine = self.resolve_fixed(target);
                let machine_state = &self.machines[machine];
                if machine_state.process.as_ref().is_some_and(|process| process.listed != machine_state.launch.listed) {
                    self.kill(machine, 100 * MS);
                }
            }
            _ => {}
        }
    }

    /// Ends all faults: every node that can run is started, and the network works.
    pub(crate) fn heal(&mut self) {
        self.trace.note(self.now, &[14], || "everything is healed".into());
        self.network.heal();
        self.deliver_stalled();
        self.end_clones();
        self.retire_damaged_machines();
        for machine in 0..self.plan.machines() {
            let machine_state = &mut self.machines[machine];
            (
                machine_state.faults.paused_until,
                machine_state.faults.blocked_until,
                machine_state.faults.slow_disk,
                machine_state.faults.disk_fails,
            ) = (0, 0, None, false);
            machine_state.launch.wrong_members = None;
            machine_state.round_at = u64::MAX;
            let pid = machine_state.process.as_mut().map(|process| {
                if !process.node.is_closing() {
                    process.planned_end.crash = None;
                }
                process.pid
            });
            self.report(machine, &MachineEvent::Resumed);
            match pid {
                // The end of a pause or of a slow write may be scheduled for much later. The process continues now
                // instead.
                Some(pid) => {
                    self.schedule(self.now, ScheduledEvent::Turn(pid));
                    self.schedule(self.now, ScheduledEvent::Written(pid));
                    self.wake(machine, self.now);
                }
                None => self.start_again(machine, SECOND),
            }
        }
        for machine in 0..self.plan.machines() {
            let machine_state = &self.machines[machine];
            if machine_state.process.as_ref().is_some_and(|process| process.listed != machine_state.launch.listed) {
                self.kill(machine, 100 * MS);
            }
        }
    }

    /// Draws whether an operation fails, with a probability of `1 / one_in`. No operation fails after the last fault.
    pub(crate) fn draw_failure(&mut self, one_in: u32) -> bool {
        self.rng.u32(0..one_in) == 0 && self.is_unreliable()
    }

    /// Calls `change` with the process on the target's machine, if one runs. Returns that machine.
    fn update_process(
        &mut self,
        target: Target,
        change: impl FnOnce(&mut crate::world::machine::Process),
    ) -> MachineId {
        let machine = self.resolve(target);
        if let Some(process) = &mut self.machines[machine].process {
            change(process);
        }
        machine
    }

    /// The links, as (from, to), that a partition or a cut blocks. A partition's `mask` has one bit for each machine.
    fn links_blocked_by(&self, fault: Fault) -> Vec<(MachineId, MachineId)> {
        let all = 0..self.machines.len();
        match fault {
            Fault::Partition { mask, one_way, .. } => {
                let inside = |machine: MachineId| mask >> machine & 1 == 1;
                let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
                pairs
                    .filter(|(from, to)| inside(*from) && !inside(*to) || !one_way && inside(*to) && !inside(*from))
                    .collect()
            }
            Fault::Cut { from, to, one_way: true, .. } => vec![(from, to)],
            Fault::Cut { from, to, .. } => vec![(from, to), (to, from)],
            _ => Vec::new(),
        }
    }

    /// Kills the machine's process at once, if one runs. It is started again after `down`, or once the faults have
    /// ended.
    pub(crate) fn kill(&mut self, machine: MachineId, down: u64) {
        if let Some(mut process) = self.machines[machine].process.take() {
            process.planned_end.down = down;
            self.crash(machine, process, Crash::Kill);
        }
    }

    /// Whether the cluster survives the permanent loss of this machine. Damaged machines count as lost already.
    pub(super) fn may_lose(&self, machine: MachineId) -> bool {
        let lost = self.machines[machine].node;
        self.keeps_quorum(|id| id != lost && self.is_healthy(id) && !self.is_damaged(id))
    }

    /// Kills the target's process, and replaces all that its machine stores by `image`, which is empty or an earlier
    /// copy. Does nothing if the cluster would lose its quorum, or if the machine is lost already through damage.
    pub(super) fn replace_disk(&mut self, target: Target, image: StorageImage, down: u64) {
        let machine = self.resolve(target);
        if !self.may_lose(machine) || self.machines[machine].storage.is_damaged {
            return;
        }
        let formed = |machine: &Machine| machine.process.as_ref().is_some_and(|process| process.is_formed());
        // If the members have changed, the cluster is formed.
        let has_changed = self.newest_members().membership.version > BOOTSTRAP.0;
        // If a disk is lost before all initial members have bootstrapped, the others may wait for it for ever.
        self.bootstrap.may_never_form |= !has_changed && !self.machines[..self.plan.nodes].iter().all(formed);
        self.kill(machine, down);
        self.machines[machine].has_old_disk = image.boot > 0;
        self.machines[machine].storage.restore_image(image);
        self.machines[machine].is_written_off = true;
        // The machine's next data directory gets an identity of its own.
        if let Some(joins) = &mut self.machines[machine].launch.joins {
            joins.identity = None;
        }
    }

    /// Copies a disk, for the fault that uses the copy later.
    pub(crate) fn copy_disk(&mut self, number: usize) {
        let Some((target, copied)) = self.plan.faults[number].fault.copied_disk() else { return };
        let machine = self.resolve_fixed(target);
        let Some(process) = &self.machines[machine].process else { return };
        let machine_state = &self.machines[machine];
        let snapshots = process.node.main_log().engine.snapshots_in_use();
        let image = StorageImage {
            disk: machine_state.storage.disk.copy(),
            boot: process.node.members.borrow().record.boot,
            snapshots: snapshots.iter().filter_map(|name| machine_state.storage.snapshots.open(name).ok()).collect(),
            saved_state: machine_state.storage.saved_state.clone(),
        };
        self.machines[machine].storage.copies.insert(copied, image);
    }

    /// The machine that `target` names, regardless of the current leader. A fault with two steps, such as the copy of a
    /// disk and its later use, must hit the same machine in both.
    fn resolve_fixed(&self, target: Target) -> MachineId {
        match target {
            Target::Machine(machine) | Target::LeaderOr(machine) => machine,
        }
    }

    /// Whether every other initial member would refuse this machine's node if it ran from a disk copy with this boot
    /// number, because each has recorded a later boot of the node. docs/reference/guarantees.md has the other cases.
    fn is_known_to_be_old(&self, machine: MachineId, boot: u64) -> bool {
        let id = self.machines[machine].node;
        (0..self.plan.nodes).filter(|other| *other != machine && !self.machines[*other].is_written_off).all(|other| {
            let process = self.machines[other].process.as_ref();
            process.is_some_and(|process| {
                let members = process.node.members.borrow();
                members.is_start_durable(id) && members.admitted_boot(id).is_some_and(|seen| seen > boot + 1)
            })
        })
    }

    /// Whether the nodes that run from old disk copies, with this one, are a minority. Their disks lack each other's
    /// later boot numbers, so they accept each other. As a majority they would be a working cluster with the old state.
    fn may_run_copy(&self, machine: MachineId) -> bool {
        let runs =
            |machine: &&Machine| machine.has_old_disk && (machine.process.is_some() || machine.starts_at.is_some());
        let mut nodes = self.machines.iter().filter(runs).map(|machine| machine.node).collect::<BTreeSet<_>>();
        nodes.insert(self.machines[machine].node);
        2 * nodes.len() < self.plan.nodes
    }

    /// The machine of this fault, and the earlier copy of its disk, if a node may run from that copy now.
    fn take_copy(&mut self, target: Target, copied: u64) -> Option<(MachineId, StorageImage)> {
        let machine = self.resolve_fixed(target);
        let image = self.machines[machine].storage.copies.remove(&copied)?;
        (self.is_known_to_be_old(machine, image.boot) && self.may_run_copy(machine)).then_some((machine, image))
    }

    /// Restarts the target's node from the copy of its disk that was taken at the time `copied`, if `take_copy` allows
    /// it.
    fn roll_back(&mut self, number: usize, target: Target, copied: u64, down: u64) {
        if let Some((machine, image)) = self.take_copy(target, copied) {
            self.trace.note(self.now, &[15, number as u64], || format!("machine {machine} is rolled back"));
            self.replace_disk(Target::Machine(machine), image, down);
        }
    }

    /// Starts a second process of the target's node for the time `lasts`, on an additional machine with the earlier
    /// copy of its disk.
    fn run_clone(&mut self, number: usize, target: Target, copied: u64, lasts: u64) {
        let Some((machine, image)) = self.take_copy(target, copied) else { return };
        let clock = Clock::new(&mut self.rng);
        let mut clone = Machine::new(self.machines[machine].node as NodeId, clock, Disk::new(false));
        clone.storage.restore_image(image);
        clone.launch.listed.clone_from(&self.machines[machine].launch.listed);
        (clone.is_written_off, clone.has_old_disk) = (true, true);
        self.machines.push(clone);
        let clone = self.machines.len() - 1;
        self.trace
            .note(self.now, &[16, number as u64], || format!("machine {clone} runs a clone of machine {machine}"));
        self.start_at(clone, self.now);
        self.schedule(self.now + lasts, ScheduledEvent::FaultEnds(number));
    }

    /// Sends a message in the name of `from`, with the receiver's own term.
    fn forge(&mut self, from: MachineId, to: MachineId, forgery: Forgery) {
        // `UnknownEntries`, `StaleReject` and `OldCommand` are sent to the leader, if there is one.
        let to = match forgery {
            Forgery::UnknownEntries | Forgery::StaleReject | Forgery::OldCommand => self.resolve(Target::LeaderOr(to)),
            Forgery::Gap | Forgery::LostLog | Forgery::Empty => to,
        };
        let from = if from == to { (from + 1) % self.plan.nodes } else { from };
        let sender = self.machines[from].node;
        if forgery == Forgery::OldCommand {
            return self.send_old_command(from, to);
        }
        self.report(to, &MachineEvent::LinkDisturbed { one: sender, other: self.machines[to].node });
        let Some(process) = self.machines[to].process.as_mut() else { return };
        // Without a route, `from` has not completed its handshake with the receiver.
        if process.network.peers.get(&sender).is_none_or(|peer| peer.route().is_none()) {
            return;
        }
        let status = process.node.main_log().engine.status();
        let term = status.term;
        let last = status.last_index;
        let mut message = Message { from: sender, to: process.id, term, ..Default::default() };
        let entry = |index| Entry { index, term, ..Default::default() };
        let kind = match forgery {
            Forgery::Gap => {
                (message.index, message.log_term, message.commit) = (last + FAR_AHEAD, 0, last + FAR_AHEAD + 1);
                message.entries = vec![entry(last + FAR_AHEAD + 1)];
                MessageType::MsgAppend
            }
            Forgery::LostLog => {
                message.commit = last + FAR_AHEAD;
                MessageType::MsgHeartbeat
            }
            Forgery::UnknownEntries => {
                message.index = last + FAR_AHEAD;
                MessageType::MsgAppendResponse
            }
            Forgery::StaleReject => {
                let matched = status.peers.iter().find(|(id, _)| *id == sender).and_then(|(_, progress)| *progress);
                message.index = matched.map_or(0, |progress| progress.matched);
                message.reject_hint = self.rng.u64(0..=message.index);
                message.reject = true;
                // raft-rs accepts a rejection only while it probes a follower, which it does on a new connection.
                process.network.events.push(route_changed_event(sender));
                MessageType::MsgAppendResponse
            }
            Forgery::Empty if self.rng.bool() => {
                message.term = 0;
                MessageType::MsgReadIndex
            }
            Forgery::Empty | Forgery::OldCommand => MessageType::MsgPropose,
        };
        message.set_msg_type(kind);
        // Only a leader sends the messages of `Gap` and `LostLog`, and raft-rs panics if a leader receives them in its
        // own term.
        let leads = status.leader == Some(process.id);
        if leads == matches!(forgery, Forgery::UnknownEntries | Forgery::StaleReject | Forgery::Empty) {
            process
                .network
                .events
                .push(event_of_packet(sender, Packet::Raft(process.node.main_log().group, Box::new(message.into()))));
            self.wake_soon(to);
        }
    }

    /// Forwards an old command of the node on `from`, which that node has already applied. This simulates a packet with
    /// a very long delay.
    fn send_old_command(&mut self, from: MachineId, to: MachineId) {
        let sender = self.machines[from].node;
        let Some(applied_index) = self.machines[from].process.as_ref().map(|process| process.application.applied)
        else {
            return;
        };
        let old = self.applied.iter().filter(|(origin, index, _)| *origin == sender && *index <= applied_index);
        let old = old.map(|(_, _, command)| command.clone()).collect::<Vec<_>>();
        let Some(process) = self.machines[to].process.as_mut() else { return };
        if old.is_empty() || process.network.peers.get(&sender).is_none_or(|peer| peer.route().is_none()) {
            return;
        }
        let command = old[self.rng.usize(0..old.len())].clone();
        process.network.events.push(event_of_packet(sender, Packet::Forward(process.node.main_log().group, command)));
        self.wake_soon(to);
    }

    /// Stops all clones permanently. Their machines come after those of the plan.
    fn end_clones(&mut self) {
        for machine in self.plan.machines()..self.machines.len() {
            self.kill(machine, 1000 * SECOND);
            self.machines[machine].starts_at = None;
        }
    }

    /// Restarts an initial member with a list in which one peer is missing (`fewer`), or has a wrong address.
    fn start_with_wrong_members(&mut self, number: usize, target: Target, fewer: bool, down: u64) {
        let machine = self.resolve_fixed(target);
        let id = self.machines[machine].node;
        if id != machine as NodeId + 1 {
            // This node joined later, so it was not started with the list of initial members.
            return;
        }
        let mut members = self.machines[machine].launch.listed.clone();
        // Each node gets a different member wrong: two nodes with the same wrong list could legitimately form a cluster
        // of their own.
        let other = id % self.plan.nodes as NodeId + 1;
        match fewer {
            true => drop(members.remove(&other)),
            false => drop(members.insert(other, "elsewhere:7400".into())),
        }
        self.kill(machine, MS);
        self.machines[machine].launch.wrong_members = Some(members);
        self.start_at(machine, self.now + MS);
        self.schedule(self.now + down + SECOND, ScheduledEvent::FaultEnds(number));
    }
}
