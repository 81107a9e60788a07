//! What a client does while its host holds the first command for a newly added state machine (rule D8).
//!
//! It keeps such commands, and sends all others. A command that has never left the client is certainly not committed at
//! its deadline, whereas the outcome of one that the host holds is unknown (rule S4).

use super::link::Connection;
use super::session::Client;
use crate::engine::log::command::Command;
use crate::messages::wire::printable;

impl<C: Connection> Client<C> {
    /// Takes the obstacle from the host's status. The host sends that when the session opens, and after each change.
    pub(super) fn set_first_command_obstacle(&mut self, obstacle: Option<&str>) {
        if obstacle.is_none() {
            self.proposals.release_held(self.now_ns);
        }
        self.status.edit().first_command_obstacle = obstacle.map(printable);
    }

    /// Keeps the unsent commands for the state machine from being sent, while the host would hold them.
    pub(super) fn hold_first_commands(&mut self) {
        if self.status.first_command_obstacle().is_some() {
            self.proposals.hold_unsent(|command| command.kind().is_for_application());
        }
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
