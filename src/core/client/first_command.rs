//! What a client does while its host holds the first command for a newly added state machine (rule D8).
//!
//! It keeps such commands, and sends all others. A command that has never left the client is certainly not committed at
//! its deadline, whereas the outcome of one that the host holds is unknown (rule S4).

use super::link::{Connection, Host};
use super::session::Client;
use crate::engine::MachineStage;
use crate::messages::handshake::UpgradeFacts;
use crate::messages::wire::printable;
use crate::state::command::Command;

impl<C: Connection> Client<C> {
    /// Takes what a node has stated in its handshake. That is about the main log, so a group's client erases it.
    pub(super) fn note_machine(&mut self, stated: &mut UpgradeFacts) {
        if self.settings.group.is_some() {
            *stated = UpgradeFacts::default();
        }
        if stated.stage != MachineStage::Unstated {
            self.has_met_unused_machine = stated.stage.is_unused();
        }
    }

    /// Takes the obstacle from the host's status. The host sends that when the session opens, and after each change.
    pub(super) fn set_first_command_obstacle(&mut self, host: &mut Host, stated: Option<&str>) {
        host.may_hold_commands = false;
        self.has_met_unused_machine |= stated.is_some();
        let obstacle = stated.map(printable);
        if obstacle.is_none() {
            self.proposals.release_held(self.now_ns);
        }
        self.status.edit().first_command_obstacle = obstacle;
    }

    /// Keeps the unsent commands for the state machine from being sent, while the host would hold them.
    pub(super) fn hold_first_commands(&mut self) {
        if self.status.first_command_obstacle().is_some() {
            self.proposals.hold_unsent(|command| command.kind().is_for_application());
        }
    }

    /// Whether no proposal may be sent now, because a command for the state machine is among those that are not held.
    /// Either the host's status is awaited, or an earlier host has received the command, so that it keeps its number.
    pub(super) fn must_keep_proposals(&self) -> bool {
        self.has_met_unused_machine
            && self.links.host.as_ref().is_some_and(|link| link.host.may_hold_commands)
            && self.proposals.has_numbered(|command| command.kind().is_for_application())
    }

    /// Why `command` waits, if it is one of these commands, and a host with a leader holds them.
    pub(super) fn why_held(&self, command: &Command) -> Option<String> {
        let host = &self.links.host.as_ref()?.host;
        if !host.is_open || host.knows_no_leader || !command.kind().is_for_application() {
            return None;
        }
        self.status.first_command_obstacle().map(str::to_owned)
    }
}
