//! What a client does while its host knows no leader.
//!
//! It defers its proposals, in order. One that has never left the client is certainly not committed at its deadline,
//! whereas the outcome of one that a host has received is unknown (rule S4).

use super::link::{Connection, Link};
use super::session::Client;
use crate::messages::client::{ClientRead, ClientRequest};

/// The call number of a nudge. The application's calls have lower ones.
pub(super) const NUDGE: u64 = super::failover::CATCH_UP + 1;

/// After this time, the host ends a nudge. The client sends the next one if it still holds proposals.
const NUDGE_TIMEOUT_MS: u64 = 1000;

impl<C: Connection> Link<C> {
    /// Sends a read barrier in place of the deferred proposals. A hibernating group elects no leader until something
    /// needs one.
    pub(super) fn nudge(&mut self) {
        if !std::mem::replace(&mut self.host.is_nudged, true) {
            self.put(&ClientRequest::Ask { call: NUDGE, timeout_ms: NUDGE_TIMEOUT_MS, ask: ClientRead::Barrier });
        }
    }
}

impl<C: Connection> Client<C> {
    /// Updates [`Status::leader_absence`](crate::app_channel::Status::leader_absence). A client without a host knows no
    /// leader.
    pub(super) fn watch_leader(&mut self) {
        let knows_leader = self.links.host.as_ref().is_some_and(|link| link.host.is_open && !link.host.knows_no_leader);
        if self.settings.group.is_none() && self.leader_watch.note(knows_leader, self.now_ns) {
            self.status.edit().leader_absence = self.leader_watch.absence();
        }
    }
}
