//! Faults that could put a second cluster beside the simulated one: the only initial member loses its disk (rule M5),
//! or the addresses that clients dial pass to an unrelated cluster of the same name (rule M11).
//! `checkers::membership::split_brain` checks both.

use fastrand::Rng;

use crate::client::ReachedNode;
use crate::messages::{Hello, PeerAdmission as _};
use crate::plan::{Crash, FAULTS_END_AT, Fault, JoinId, Plan, PlannedChange, Target, pick, scheduled};
use crate::state::epoch;
use crate::state::membership::RECOVERY_SHIFT;
use crate::world::World;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::network::MachineId;

/// An unrelated cluster of the same name, of which only the handshakes are simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignCluster {
    /// One bit for each machine at whose addresses it answers clients.
    mask: u32,
    /// How often it was recovered. It was never restored, so no client may follow it.
    recoveries: u64,
    is_in_memory: bool,
    lasts: Time,
}

impl Plan {
    /// Makes this a run in which a cluster grows from one numbered node, which then loses its disk and restarts with
    /// its original settings.
    pub(crate) fn draw_lost_first_disk(&mut self, rng: &mut Rng) {
        self.draw_steady_load(rng);
        self.nodes = 1;
        self.spares = rng.usize(2..=4);
        self.loses_first_disk = true;
        let first = Target::Machine(0);
        for machine in 1..=self.spares {
            let added_at = machine as Time * 5 * SECOND;
            let change = |ask| Fault::Change { at: first, ask, timeout: None, twice: false };
            self.faults.push(scheduled(added_at, change(PlannedChange::Join { machine, id: JoinId::New })));
            self.faults.push(scheduled(added_at + 3 * SECOND, change(PlannedChange::Promote)));
        }
        let down = *pick(rng, &[MS, 100 * MS, 5 * SECOND]);
        self.faults.push(scheduled(28 * SECOND, Fault::Wipe { target: first, down }));
        for _ in 0..rng.usize(0..4) {
            let kind = *pick(rng, &[Crash::Kill, Crash::PowerLoss]);
            let restart = Fault::Crash { target: first, kind, after: rng.u32(0..30), down: rng.u64(1..500) * MS };
            self.faults.push(scheduled(rng.u64(28 * SECOND..40 * SECOND), restart));
        }
    }

    /// Lets some or all addresses lead clients to another cluster for a while.
    pub(crate) fn draw_foreign_clusters(&mut self, rng: &mut Rng) {
        for _ in 0..rng.usize(1..=3) {
            let foreign = ForeignCluster {
                mask: if rng.bool() { u32::MAX } else { rng.u32(..) },
                recoveries: rng.u64(0..epoch::ADDED_BY_RESTORE),
                is_in_memory: rng.bool(),
                lasts: rng.u64(100..4000) * MS,
            };
            let at = rng.u64(5 * SECOND..FAULTS_END_AT - foreign.lasts);
            self.faults.push(scheduled(at, Fault::ForeignCluster(foreign)));
        }
    }
}

impl World {
    /// Passes addresses to another cluster, which ends the clients' connections to them.
    pub(super) fn start_foreign_cluster(&mut self, foreign: ForeignCluster) {
        self.callers.remotes.foreign_cluster = Some((foreign, self.now + foreign.lasts));
        for connection in self.wires_where(|wire| foreign.mask >> wire.host.machine & 1 == 1) {
            self.close_wire(connection, true);
        }
    }

    /// The node of another cluster that a client reaches at this machine's addresses now, if there is one.
    pub(crate) fn foreign_node_at(&self, machine: MachineId) -> Option<ReachedNode> {
        let (foreign, until) = self.callers.remotes.foreign_cluster?;
        if self.now >= until || foreign.mask >> machine & 1 == 0 {
            return None;
        }
        // It has the same member IDs and settings.
        let own = self.machines[machine].process.as_ref()?.network.peer_admission.hello(0);
        let hello = Hello {
            lineage: !own.lineage,
            incarnation: foreign.recoveries << RECOVERY_SHIFT,
            is_in_memory: foreign.is_in_memory,
            ..own
        };
        Some(ReachedNode::new(&hello, None))
    }
}
