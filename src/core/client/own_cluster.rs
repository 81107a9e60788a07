//! Keeps a client with its cluster when an address has passed to another cluster of the same name (rule M10).

use super::link::{Connection, ReachedNode};
use super::session::Client;
use crate::messages::Address;

const FOREIGN: &str = "its node is not in the cluster that this client has used so far";

impl<C: Connection> Client<C> {
    /// Why a node of another cluster must not become the host.
    ///
    /// The cluster may really have been replaced, for example by a restored backup. So such a node is accepted at an
    /// address that the application has given, once all addresses have failed.
    pub(super) fn why_foreign(&self, address: &Address, reached: &ReachedNode) -> Option<&'static str> {
        // A worker belongs to the cluster of its own node (`why_unfit`).
        let is_worker = address.is_local() || self.failover.targets().is_some();
        if is_worker || self.own_lineage.is_none_or(|own| own == reached.lineage) {
            return None;
        }
        if reached.lineage == 0 {
            return Some("its node has not formed or joined a cluster yet");
        }
        let needs_host = self.links.host.as_ref().is_none_or(|link| link.host.needs_replacement());
        let is_last_resort = needs_host && self.hosts.have_all_failed() && self.settings.addresses.contains(address);
        (!is_last_resort).then_some(FOREIGN)
    }

    /// Records the cluster of an accepted node. One that has not formed or joined a cluster yet states none.
    pub(super) fn note_cluster(&mut self, address: &Address, reached: &ReachedNode) {
        if reached.lineage == 0 {
            return;
        }
        if self.own_lineage.replace(reached.lineage).is_some_and(|own| own != reached.lineage) {
            tracing::warn!(
                %address,
                "this client now uses another cluster of the same name, at {address}, because the previous one cannot \
                 be reached: unless that was restored or replaced, correct the address, and give each cluster its own \
                 name"
            );
        }
    }
}
