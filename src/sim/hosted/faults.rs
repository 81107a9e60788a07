//! The faults that the caller of a [`Host`] can cause. Times are in nanoseconds.

use super::{Host, Owner};
use crate::plan::Crash;
use crate::world::World;
use crate::world::network::{ConnectionId, MachineId};

impl Host {
    /// A process is gone, with its node and its clients. Their application channels get nothing more.
    pub fn kill(&mut self, owner: Owner, loses_power: bool) {
        let world = &mut self.0;
        // A work mark shows the machine's next node that work under the previous node's locks may go on. That work ends
        // with its process.
        world.hosting().work_marks.retain(|(it, _)| *it != owner);
        world.kill_clients(owner, loses_power);
        let process = &mut world.machines[owner.machine].process;
        if let Some(process) = process.take_if(|it| it.hosted.as_ref().is_some_and(|it| it.owner == owner)) {
            world.crash(owner.machine, process, if loses_power { Crash::PowerLoss } else { Crash::Kill });
        }
    }

    /// Blocks the link from one machine to another, or ends one such block.
    pub fn block_link(&mut self, from: usize, to: usize, is_blocked: bool) {
        let world = &mut self.0;
        let link = world.network.link(from, to);
        link.blocked = link.blocked.saturating_add_signed(if is_blocked { 1 } else { -1 });
        if !is_blocked {
            return world.deliver_stalled();
        }
        // The ends of a connection between two nodes close it if it stays silent.
        world.network.between(from, to).into_iter().for_each(|id| world.schedule_silence_checks(id));
        // A wire is a client's connection to a node. It needs both directions, so a one-way block silences it whichever
        // machine has the client. The client closes it when its pings time out.
        world.wires_between(from, to).into_iter().for_each(|id| world.silence_wire(id));
    }

    /// Delays each packet from the node on one machine to that on another by up to `delay`.
    pub fn delay_link(&mut self, from: usize, to: usize, delay: u64) {
        self.0.network.link(from, to).delay = delay;
    }

    /// Breaks all connections between two machines.
    pub fn break_connections(&mut self, one: usize, other: usize) {
        self.0.break_connections(one, other);
        // `true` lets each client notice at once.
        self.0.wires_between(one, other).into_iter().for_each(|id| self.0.close_wire(id, true));
    }

    /// Suspends the node and the clients on a machine.
    pub fn pause(&mut self, machine: usize, until: u64) {
        let world = &mut self.0;
        let paused_until = &mut world.machines[machine].faults.paused_until;
        *paused_until = until.max(*paused_until);
        // Peers close their connections to this node if it stays silent for too long.
        for other in 0..world.machines.len() {
            world.network.between(machine, other).into_iter().for_each(|id| world.schedule_silence_checks(id));
        }
    }

    /// Lets each fsync on a machine take this long.
    pub fn slow_disk(&mut self, machine: usize, fsync: u64, until: u64) {
        self.0.machines[machine].faults.slow_disk = Some((fsync, until));
    }

    /// Sets the wall clock of a machine forward or back.
    pub fn shift_wall_clock(&mut self, machine: usize, by: i64) {
        self.0.machines[machine].clock.shift_wall(by);
    }
}

impl World {
    /// The connections from a client on either of these machines to a node on the other.
    fn wires_between(&self, one: MachineId, other: MachineId) -> Vec<ConnectionId> {
        let ends = [(Some(one), other), (Some(other), one)];
        self.wires_where(|wire| ends.contains(&(self.machine_of_remote(wire.remote), wire.host.machine)))
    }
}
