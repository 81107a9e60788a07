//! Keeps a client at the host that is running one of its queries (rule H5).
//!
//! A query blocks its node's event loop, and a client resends all pending calls to each new host. If the client moved, a
//! slow query would block one node after the other. So the client leaves only a host that is lost, closing, or without
//! a leader. A query in a thread blocks nothing, but a move would waste its work.

use super::link::{Connection, Host};
use super::session::Client;

impl<C: Connection> Client<C> {
    /// Whether `host` has reported that it is running a query for which this client still waits.
    pub(super) fn is_running_query_at(&self, host: &Host) -> bool {
        host.running_query.is_some_and(|running| self.calls.awaits(running))
    }

    /// The host, unless the client has to leave it.
    fn working_host(&self) -> Option<&Host> {
        self.links.host.as_ref().map(|link| &link.host).filter(|host| host.is_open && !host.needs_replacement())
    }

    /// Whether the client must move neither to the leader nor back to its own node.
    pub(super) fn stays_for_query(&self) -> bool {
        self.working_host().is_some_and(|host| self.is_running_query_at(host) || self.calls.has_deferred())
    }

    /// Whether an optional move has to wait for answers. The host may have begun a slow query, and not reported that yet.
    pub(super) fn must_postpone_move(&self) -> bool {
        self.stays_for_query() || self.working_host().is_some_and(|host| self.calls.awaits_query(!host.knows_no_leader))
    }

    /// Whether the next host is ready, and waits for the present one's answers. New calls then wait for the move, which
    /// would otherwise never happen under load.
    pub(super) fn is_move_postponed(&self) -> bool {
        self.links.next_host.as_ref().is_some_and(|next| next.host.is_postponed)
    }

    /// Abandons a move because of a running query, or completes one that was postponed.
    pub(super) fn review_move(&mut self) {
        if self.links.next_host.is_some() && self.stays_for_query() {
            self.links.next_host = None;
        } else if self.is_move_postponed() {
            // This reads the next host's answers, unless the move must be postponed further.
            self.handle_next_host(Ok(()));
        }
    }
}
