//! Nodes get other addresses, and only their shared seed leads to them (rule M10).

use std::rc::Rc;

use crate::engine::NodeId;
use crate::messages::{Discovered, NetworkEvent, PeerAdmission as _};
use crate::world::clock::{MS, Time};
use crate::world::machine::Process;
use crate::world::network::{MachineId, ProcessId};
use crate::world::{ScheduledEvent, World};

/// A name that resolves to the current addresses of all machines.
pub(crate) const SHARED_SEED: &str = "all-machines";

/// How long the lookup of a seed and a handshake take.
const SEARCH_DURATION: Time = 20 * MS;

impl World {
    /// Restarts most machines, each after up to `down`. They get new addresses, or with `swaps`, each other's.
    pub(crate) fn readdress(&mut self, swaps: bool, down: Time) {
        let machines = 0..self.plan.machines();
        let moved = machines.clone().filter(|_| self.rng.u32(0..8) > 0).collect::<Vec<_>>();
        // A member without a name is known by its address, so a new node at that address would rightly replace it.
        let (swapped, others): (Vec<MachineId>, Vec<MachineId>) =
            moved.iter().partition(|machine| swaps && self.machines[**machine].launch.joins.is_some());
        let places = swapped.iter().map(|machine| (self.host_of(*machine), self.machines[*machine].launch.port));
        let mut places = places.collect::<Vec<_>>();
        self.rng.shuffle(&mut places);
        let unused_port = self.machines.iter().map(|machine| machine.launch.port + 1).max().expect("there are some");
        places.extend(others.iter().map(|machine| (self.host_of(*machine), unused_port)));
        for (machine, (host, port)) in swapped.into_iter().chain(others).zip(places) {
            let launch = &mut self.machines[machine].launch;
            (launch.host, launch.port) = (Some(host), port);
        }
        let current = self.addresses_by_node();
        for machine in machines {
            let own_id = self.machines[machine].node;
            let own_address = self.address(machine);
            // A real node that is not a member yet asks its seeds for the current list when it starts.
            let is_member = self.machines[machine].process.as_ref().is_some_and(|process| process.is_formed());
            for (id, address) in &mut self.machines[machine].launch.listed {
                if *id == own_id {
                    address.clone_from(&own_address);
                } else if !is_member && let Some(new) = current.get(id) {
                    address.clone_from(new);
                }
            }
            if moved.contains(&machine) || !is_member {
                let down = self.rng.u64(MS..=down);
                self.kill(machine, down);
            }
        }
    }

    /// Reports the nodes that `pid` can reach through these seeds (`transport::peer::seeds`).
    pub(crate) fn ask_seeds(&mut self, pid: ProcessId, seeds: &[String]) {
        let reachable = (0..self.plan.machines()).filter(|machine| self.can_dial(pid.machine, *machine));
        for machine in reachable.collect::<Vec<_>>() {
            let endpoint = self.address(machine);
            let Some(seed) = seeds.iter().find(|seed| **seed == endpoint || *seed == SHARED_SEED) else { continue };
            let Some(process) = &self.machines[machine].process else { continue };
            let hello = Rc::new(process.network.peer_admission.hello(0));
            let answer = NetworkEvent::SeedAnswered { at: Discovered { seed: seed.clone(), endpoint }, hello };
            self.schedule(self.now + SEARCH_DURATION, ScheduledEvent::Arrival(pid, Box::new(answer)));
        }
    }

    /// Adds the address at which a seed has led to `peer` (`transport::Network::learn_discovered`).
    pub(crate) fn learn_discovered(&mut self, process: &mut Process, peer: NodeId, at: Discovered) {
        process.network.addresses.entry(peer).or_default().set_discovered(at);
        self.begin_dialling(process, peer);
    }

    fn can_dial(&self, from: MachineId, to: MachineId) -> bool {
        let is_blocked = self.network.is_blocked(from, to) || self.network.is_blocked(to, from);
        !is_blocked && !self.plan.cannot_dial.contains(&(from, to))
    }
}
