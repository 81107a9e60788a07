//! One process with many nodes, as in `aioraft.testing.Cluster`. Each data directory gets a machine, but all have one
//! clock, and listen where the application says. The faults are those that a driver injects.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::Host;
use crate::driver::faults::{FaultFilter, InjectedFaults};
use crate::driver::{Listen, NodeOptions};
use crate::world::World;
use crate::world::clock::{MS, Time};
use crate::world::machine::Process;
use crate::world::network::MachineId;

#[derive(Default)]
pub(super) struct Loopback {
    pub machines: BTreeMap<PathBuf, MachineId>,
    pub addresses: BTreeMap<MachineId, SocketAddr>,
}

/// A node's [`NodeOptions::faults`].
pub(super) struct Injected {
    faults: InjectedFaults,
    filter: FaultFilter,
    /// Stands for the beginning of the run.
    origin: Instant,
}

impl Injected {
    pub fn of(options: &NodeOptions) -> Option<Self> {
        let faults = options.faults.clone()?;
        // Such a request was meant for an earlier run.
        faults.take_crash_request(options.id);
        Some(Self { filter: FaultFilter::new(faults.clone(), options.id), faults, origin: Instant::now() })
    }
}

impl Host {
    /// From now on, machine 0 runs any number of nodes, with a fast disk.
    pub fn use_loopback(&mut self) {
        self.0.hosting().loopback = Some(Loopback::default());
        (self.0.plan.latency, self.0.plan.fsync) = ((MS / 20, MS / 5), (MS / 5, MS));
    }

    /// On loopback: the machine that stands for this node.
    pub(super) fn place_on_loopback(&mut self, options: &NodeOptions) -> Option<MachineId> {
        let Listen::Address(address) = &options.listen else { return None };
        let address = address.parse().ok()?;
        let machines = &self.0.hosting().loopback.as_ref()?.machines;
        let known = options.data_dir.as_ref().and_then(|dir| machines.get(dir).copied());
        let machine = known.unwrap_or_else(|| self.add_machine());
        self.0.machines[machine].clock = self.0.machines[0].clock.clone();
        let loopback = self.0.hosting().loopback.as_mut()?;
        loopback.machines.extend(options.data_dir.clone().map(|dir| (dir, machine)));
        // The address may have belonged to an earlier node, with another data directory.
        loopback.addresses.retain(|_, it| *it != address);
        loopback.addresses.insert(machine, address);
        Some(machine)
    }
}

impl Process {
    fn injected(&self) -> Option<&InjectedFaults> {
        Some(&self.hosted.as_ref()?.injected.as_ref()?.faults)
    }

    /// Whether a test pretends that its application hangs.
    pub(crate) fn is_hung(&self) -> bool {
        self.injected().is_some_and(|faults| faults.is_hung(self.id))
    }

    /// Whether a test has asked its node to crash.
    pub(crate) fn take_crash_request(&self) -> bool {
        self.injected().is_some_and(|faults| faults.take_crash_request(self.id))
    }
}

impl World {
    /// Drops and delays what a process has received.
    pub(crate) fn filter_events(&mut self, process: &mut Process) {
        let Some(Injected { filter, origin, .. }) = process.hosted.as_mut().and_then(|it| it.injected.as_mut()) else {
            return;
        };
        filter.apply(&mut process.network.events, (*origin + Duration::from_nanos(self.now)).into());
        // The filter keeps the delayed events, so the process needs a round when the first of them is due.
        if let Some(due) = filter.next_due() {
            self.wake(process.pid.machine, (due.into_std() - *origin).as_nanos() as Time);
        }
    }
}
