//! What a node does about members that lack its state machine (rules D7 to D9, E23). The engine holds the commands.

use crate::engine::{Fault, MAIN_LOG, MachineStage, NodeId, StatedMachine};
use crate::messages::handshake::{MachinePresence, UpgradeFacts};
use crate::node::{Node, Routes};
use crate::state::versions::MachineMismatch;

/// Why a node stops whose state machine differs from the one that `peer` uses.
pub(super) fn fault_for(peer: NodeId, mismatch: MachineMismatch) -> Fault {
    match mismatch {
        MachineMismatch::Kind => Fault::OtherMachine { peer },
        MachineMismatch::Schema(_) => Fault::OtherSchema { peer },
    }
}

impl Node {
    /// Passes a peer's statement to the engine, and warns if the peer lacks this node's state machine. Stops this node
    /// if it has added another one than the peer uses.
    pub(in crate::node) fn check_peer_state_machine(&mut self, peer: NodeId, stated: UpgradeFacts) {
        let UpgradeFacts { stage, first_sql, .. } = stated;
        let own = self.members.borrow().upgrades;
        let mismatch = if own.stage == MachineStage::Added {
            MachineMismatch::between_added(own.first_sql, first_sql)
        } else {
            own.mismatch_with(&stated)
        };
        if let Some(mismatch) = mismatch
            && stage == MachineStage::InUse
        {
            if self.replica.engine.machine_stage().is_unused() {
                self.fault = Some(fault_for(peer, mismatch));
                return;
            }
            self.warn_of_other_machine(peer);
        }
        self.raise_rejected_through(stated.rejected_through);
        let known_version = self.members.borrow().stated_version(peer);
        self.replica.engine.set_peer_machine(peer, StatedMachine { stage, first_sql, known_version });
        let consequence = match self.replica.engine.machine_stage() {
            MachineStage::InUse => "and will stop at the first command for one",
            MachineStage::Added | MachineStage::Undecided => "so commands for it may have to wait",
            MachineStage::Absent | MachineStage::Unstated => return,
        };
        if stage == MachineStage::Absent && self.may_log(("no machine", peer)) {
            tracing::warn!(
                node = self.id,
                peer,
                "node {peer} runs without a state machine, {consequence}: start it with the same state_machine= as \
                 this node"
            );
        }
    }

    /// Both state machines are in use, so neither side can tell which one is right. Earlier releases have allowed that.
    fn warn_of_other_machine(&mut self, peer: NodeId) {
        if self.may_log(("schema", peer)) {
            tracing::warn!(
                node = self.id,
                peer,
                "node {peer} has another schema[1] or another kind of state machine than this node, so their states may \
                 differ: replace the member whose build is wrong"
            );
        }
    }

    /// Stores that the cluster has rejected the commands for a state machine up to this qualified index, and passes the
    /// highest such index to the engine.
    pub(in crate::node) fn raise_rejected_through(&mut self, index: u64) {
        let mut members = self.members.borrow_mut();
        let highest = members.raise_rejected_through(index);
        self.replica.engine.set_rejected_through(highest, members.upgrades.presence == MachinePresence::Alone);
        self.reporting.is_status_changed = true;
    }

    /// Passes a change of the engine's stage or obstacle on to later handshakes, the status and the clients.
    pub(in crate::node) fn share_first_command(&mut self, routes: &dyn Routes) {
        let stage = self.replica.engine.machine_stage();
        if std::mem::replace(&mut self.members.borrow_mut().upgrades.stage, stage) != stage {
            self.reporting.is_status_changed = true;
        }
        let obstacle = self.replica.engine.first_command_obstacle();
        if obstacle != self.reporting.first_command_obstacle {
            self.reporting.first_command_obstacle = obstacle;
            self.reporting.is_status_changed = true;
            self.with_clients_no_wake(MAIN_LOG, routes, |clients, context| clients.send_status_to_all(context));
        }
    }
}
