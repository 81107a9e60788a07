//! Keeps a client with its cluster when an address has passed to another cluster of the same name (rule M11).
//!
//! A session's ID is an index in its cluster's log. In another cluster, it may be that of another client's session. So
//! a client that follows its cluster's *successor* always opens a new session there.

use super::calls::ReadRequest;
use super::link::{Connection, ReachedNode};
use super::session::Client;
use crate::app_channel::{Failure, Fatal, Leadership};
use crate::messages::Address;
use crate::mutants::{self, Mutant};
use crate::state::epoch;

const FOREIGN: &str = "its node is not in the cluster that this client has used so far";

/// What a client knows about the cluster that it uses.
#[derive(Default)]
pub(super) struct OwnCluster {
    /// The number that identifies it; 0 until a node has stated one.
    lineage: u128,
    /// For the client of a group: the lineage of the node or client that has opened the group.
    home_lineage: Option<u128>,
    /// Whether all nodes that this client has used run in memory.
    is_in_memory: bool,
    /// Where this client has last met another cluster, if it has had no session since.
    foreign_at: Option<Address>,
    /// Whether pending waits may name positions in the log of a previous cluster, whose indexes this one uses again.
    has_outdated_waits: bool,
}

impl OwnCluster {
    /// Binds the client of a group to the cluster of the node or client that has opened it.
    pub fn set_home(&mut self, lineage: u128) {
        if lineage == 0 {
            return;
        }
        self.home_lineage = Some(lineage);
        if self.lineage == 0 {
            self.lineage = lineage;
        }
    }

    pub fn is_known(&self) -> bool {
        self.lineage != 0
    }

    /// Why calls fail, if the client has found only another cluster.
    pub fn obstacle(&self) -> Option<String> {
        let address = self.foreign_at.as_ref()?;
        Some(format!(
            "this client's cluster cannot be reached, and the node at {address} belongs to another cluster of the same \
             name: correct the address, or connect again if the cluster was replaced on purpose"
        ))
    }

    fn is_other(&self, reached: &ReachedNode) -> bool {
        self.is_known() && self.lineage != reached.lineage && !mutants::on(Mutant::ClientUsesAnyCluster)
    }
}

/// Whether the node's cluster may have been restored from a backup.
fn is_restored(reached: &ReachedNode) -> bool {
    reached.recoveries >= epoch::ADDED_BY_RESTORE
}

impl<C: Connection> Client<C> {
    /// Checks that the node is in this client's cluster, or in its successor.
    ///
    /// # Errors
    /// Why it must not become the host.
    pub(super) fn check_cluster(&mut self, address: &Address, reached: &ReachedNode) -> Result<(), &'static str> {
        if !self.cluster.is_other(reached) {
            return Ok(());
        }
        if reached.lineage == 0 {
            return Err("its node has not formed or joined a cluster yet");
        }
        if self.is_successor(address, reached) {
            return Ok(());
        }
        self.cluster.foreign_at = Some(address.clone());
        Err(FOREIGN)
    }

    /// Whether this node's cluster has taken the place of the client's.
    fn is_successor(&self, address: &Address, reached: &ReachedNode) -> bool {
        if let Some(home_lineage) = self.cluster.home_lineage {
            return reached.lineage == home_lineage;
        }
        // A worker belongs to the cluster of its own node, which it may run itself.
        if self.failover.is_worker() {
            return address.is_local();
        }
        let can_succeed = is_restored(reached) || self.cluster.is_in_memory && reached.is_in_memory;
        // An address may have passed to such a cluster while the client's own still runs at the others.
        let needs_host = self.links.host.as_ref().is_none_or(|link| link.host.needs_replacement());
        can_succeed && needs_host && self.hosts.have_all_failed() && self.settings.addresses.contains(address)
    }

    /// Records the cluster of a node that has passed [`Self::check_cluster`], before it is asked for the session.
    pub(super) fn enter_cluster(&mut self, address: &Address, reached: &ReachedNode) {
        if self.cluster.is_other(reached) {
            tracing::info!(%address, "the cluster at {address} has taken the place of this client's cluster");
            self.leave_cluster(reached);
        }
        let were_all_in_memory = self.cluster.is_in_memory || !self.cluster.is_known();
        self.cluster.is_in_memory = were_all_in_memory && reached.is_in_memory;
        self.set_lineage(reached.lineage);
    }

    /// A host has opened the session. It states its cluster again, which may have formed since the handshake.
    pub(super) fn confirm_cluster(&mut self, lineage: u128) {
        self.cluster.foreign_at = None;
        self.set_lineage(lineage);
        // The application has learned of the new cluster by now, and repeats these waits without their positions.
        if std::mem::take(&mut self.cluster.has_outdated_waits) {
            for (_, wait) in self.calls.take_where(|call| matches!(call.read, ReadRequest::Wait { .. })) {
                self.fail(wait.token, Failure::Declined);
            }
        }
    }

    fn set_lineage(&mut self, lineage: u128) {
        if lineage != 0 {
            self.cluster.lineage = lineage;
            // The clients of this client's groups read it there.
            self.status.edit().lineage = lineage;
        }
    }

    /// Forgets all that holds only in the previous cluster. `successor` is a node of the next one.
    fn leave_cluster(&mut self, successor: &ReachedNode) {
        if is_restored(successor) && successor.recoveries < self.session.recoveries {
            let message =
                "the cluster was restored from an older backup, and its indexes have gone back: connect again";
            self.fatal = Some(Fatal::new(message.to_owned()));
        } else if !is_restored(successor) && self.settings.group.is_some() {
            // The group's ID may be that of another group there.
            self.fatal = Some(Fatal::new("the group was removed: its cluster was replaced by a new one".to_owned()));
        }
        if self.session.id != 0 && !mutants::on(Mutant::ClientIgnoresRecovery) {
            self.end_session("the cluster was restored or replaced");
        }
        self.links.host = None;
        self.links.next_host = None;
        self.hosts.forget_added();
        self.hosts.set_leader(None, self.now);
        self.session.recoveries = successor.recoveries;
        self.leadership = Leadership::default();
        self.cluster.lineage = 0;
        if !is_restored(successor) {
            self.deliveries.restart();
            let status = self.status.edit();
            status.applied = 0;
            status.commit = 0;
            self.cluster.has_outdated_waits = true;
        }
    }
}
