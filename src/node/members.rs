//! What follows from changes of the members: which peers to dial, and which to inform. Also requests the changes that
//! `initiative` chooses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Node, Output, Packet, Routes};
use crate::engine::command::{Command, CommandKind};
use crate::engine::coordination::CoordinationAction;
use crate::engine::membership::{Change, Membership};
use crate::engine::{CallEnd, NodeId, Token};
pub(super) use crate::ids::OWN_TOKEN as OWN;
use crate::mutants::{self, Mutant};
use crate::node::initiative::Initiative;
use crate::port::{Completion, Ended};
use crate::transport::Source;

/// The timeout of a change that this node requests by itself.
const OWN_CHANGE: Duration = Duration::from_secs(5);
/// How long a removed member may stay connected, so that it learns of its removal and disconnects by itself.
const REMOVED_GRACE: Duration = Duration::from_secs(2);

/// Pending changes of the members.
#[derive(Default)]
pub(super) struct OwnChanges {
    /// The number of changes that this node has requested by itself. Closing does not wait for them.
    pub own: usize,
    /// Calls of the application that only remove this node.
    pub removing: BTreeSet<Token>,
    /// Removed members that are still connected, and when to close their connections.
    leaving: BTreeMap<NodeId, Duration>,
}

impl OwnChanges {
    /// A change that the node has requested by itself has ended.
    pub(super) fn ended(&mut self) {
        if !mutants::on(Mutant::ChangeOnlyOnce) {
            self.own = self.own.saturating_sub(1);
        }
    }

    /// A change that the application has requested has ended.
    pub(super) fn answered(&mut self, token: Token) {
        self.removing.remove(&token);
    }
}

impl Node {
    /// The ids of all other members.
    pub fn others(&self) -> Vec<NodeId> {
        self.members.borrow().formation.others()
    }

    /// Sends these peers this node's stage of forming the cluster, and the members that it knows.
    pub(super) fn report_formation(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        let report = self.members.borrow().formation.report().encode();
        for peer in peers {
            self.send(peer, Packet::Formation(report.clone()));
        }
    }

    /// The members have changed: adjusts which peers are dialled, and informs them.
    pub(super) fn update_peers(&mut self, routes: &dyn Routes) {
        self.put(Output::Members);
        self.groups.wake_all();
        let after = self.replica.engine.membership().clone();
        let before = {
            let formation = &mut self.members.borrow_mut().formation;
            let before = formation.membership().clone();
            formation.set_membership(after.clone(), self.replica.engine.votes());
            before
        };
        let address = |membership: &Membership, id| membership.members.get(id).map(|member| member.address.clone());
        let me = self.id;
        for (id, member) in after.members.iter().filter(|(id, _)| **id != me) {
            let is_news = address(&before, id).as_ref() != Some(&member.address);
            let is_here = member.address == self.advertised();
            if is_news && !is_here && !member.address.is_empty() {
                let address = member.address.clone();
                self.put(Output::LearnAddress { peer: *id, source: Source::Logged, address });
            }
        }
        // New members learn that they belong to the cluster, and removed ones that they do not: a removed member may
        // never receive the entry that removes it (etcd #796).
        let gone = self.members.borrow_mut().gone(&before, &self.settings.listed, &routes.all_connected());
        self.report_formation(self.others().into_iter().chain(gone.iter().copied()));
        for gone in gone {
            tracing::info!(node = self.id, peer = gone, "node {gone} is no longer a member of the cluster");
            self.put(Output::StopDialling(gone));
            self.changes.leaving.entry(gone).or_insert(self.now.up + REMOVED_GRACE);
        }
        // A listed node that was about to be disconnected as a non-member may have joined since.
        self.changes.leaving.retain(|id, _| !after.members.contains_key(id));
        self.stop_searching(routes);
    }

    /// Once this node has a leader, stops dialling listed nodes that are not members, and addresses that are only
    /// guesses.
    pub(super) fn stop_searching(&mut self, routes: &dyn Routes) {
        if self.replica.engine.leader().0.is_none() {
            return;
        }
        let Some(extra) = self.members.borrow().extra_peers(&self.settings.listed) else { return };
        for peer in extra {
            if !routes.is_connected(peer) {
                self.put(Output::StopDialling(peer));
            }
        }
        self.put(Output::ClearGuesses);
    }

    /// Requests a change of the members. If it adds one, the known addresses of the present members are written to the
    /// log first: the new member needs them, and the log may not contain the founders' addresses yet.
    ///
    /// If `is_guarded`, the leader refuses the changes unless it can reach a majority of the new voters. Python's
    /// `force=True` turns that off.
    pub fn change_members(
        &mut self,
        token: Token,
        changes: &[Change],
        is_guarded: bool,
        deadline_ns: u64,
        routes: &dyn Routes,
    ) {
        if changes.iter().any(|change| matches!(change, Change::AddLearner { .. })) {
            let unknown =
                self.replica.engine.membership().members.iter().filter(|(_, member)| member.address.is_empty());
            let updates = unknown.filter_map(|(id, _)| {
                let address = if *id == self.id { self.advertised() } else { routes.address_of(*id)? };
                let change = Change::Update { id: *id, identity: 0, address: address.clone(), metadata: None };
                (!address.is_empty()).then_some(change)
            });
            let updates = updates.collect::<Vec<_>>();
            if !updates.is_empty() {
                self.change_own(updates, false, deadline_ns);
            }
        }
        self.replica.engine.handle_change(token, changes, is_guarded, deadline_ns);
    }

    /// This node no longer belongs to the cluster. If it was removed, a peer may have reported that before this node
    /// has applied the change. So calls that requested only this node's removal have succeeded.
    pub fn handle_ended(&mut self, ended: Ended, routes: &dyn Routes) {
        if ended != Ended::Removed {
            return;
        }
        let (index, ids) = (self.replica.engine.membership().version, vec![self.id]);
        for token in std::mem::take(&mut self.changes.removing) {
            self.deliver(Completion::Ended(token, CallEnd::Changed { index, ids: ids.clone() }));
        }
        for effect in self.replica.engine.finish_joint() {
            self.run_effect(effect, routes);
        }
    }

    /// Returns the address of another node; empty if it is not known.
    pub fn address_of(&self, id: NodeId, routes: &dyn Routes) -> String {
        let (dialled, membership) = (routes.address_of(id), self.replica.engine.membership());
        let logged = membership.members.get(&id).map(|member| member.address.clone()).filter(|it| !it.is_empty());
        // A changed address is dialled only once the change is durable here. Until then, the log's address is the newer
        // one.
        let is_news = membership.version != self.members.borrow().formation.membership().version;
        let known = if is_news { logged.or(dialled) } else { dialled.or(logged) };
        known.unwrap_or_default()
    }

    /// The address at which other nodes are to dial this one.
    pub fn own_address(&self, routes: &dyn Routes) -> String {
        match self.advertised() {
            advertised if advertised.is_empty() => routes.listens_at(),
            advertised => advertised,
        }
    }

    fn advertised(&self) -> String {
        self.members.borrow().advertise.clone()
    }

    /// Disconnects removed members, and requests the next change that this node makes by itself ([`Initiative`]).
    pub(super) fn tick_members(&mut self, routes: &dyn Routes) {
        let now = self.now.up;
        let over = self.changes.leaving.iter().filter(|(_, until)| **until <= now).map(|(id, _)| *id);
        for gone in over.collect::<Vec<_>>() {
            self.changes.leaving.remove(&gone);
            self.put(Output::HangUp(gone));
        }
        if self.changes.own > 0 || self.closing.has_begun() {
            return;
        }
        let has_old_claims = self.settings.frees_earlier_locks && self.replica.engine.has_claims_of_earlier_start();
        if has_old_claims && self.replica.engine.leader().0.is_some() {
            return self.free_claims_of_earlier_start();
        }
        if self.tick_departures() {
            return;
        }
        let changes = {
            let (members, Self { replica, settings, .. }) = (self.members.borrow(), &*self);
            let (name, metadata) = (settings.name.as_ref(), settings.metadata.as_ref());
            let is_connected = |id| routes.is_connected(id);
            Initiative { engine: &replica.engine, members: &members, name, metadata, is_connected: &is_connected }
                .next()
        };
        let Some(changes) = changes else { return };
        self.change_own(changes, false, self.own_deadline_ns());
    }

    pub(super) fn own_deadline_ns(&self) -> u64 {
        self.now.clock.boottime_ns.saturating_add(OWN_CHANGE.as_nanos() as u64)
    }

    /// Proposes a renewal, because any lock command of this start frees the locks of an earlier start. That start has
    /// ended: otherwise this process could not open the data directory.
    fn free_claims_of_earlier_start(&mut self) {
        self.changes.own += 1;
        let command = Command::of(CommandKind::Coordination, &CoordinationAction::Renew.encode());
        self.replica.engine.handle_proposal(OWN, command, self.own_deadline_ns());
    }

    pub(super) fn change_own(&mut self, changes: Vec<Change>, is_guarded: bool, deadline_ns: u64) {
        self.changes.own += 1;
        self.replica.engine.handle_change(OWN, &changes, is_guarded, deadline_ns);
        self.put(Output::Changes(changes));
    }
}
