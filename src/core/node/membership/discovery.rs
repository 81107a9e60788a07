//! Finds the members again through the seeds, after their addresses have changed (rule M10).
//!
//! A node without a leader has its environment resolve the seeds, and report which node answers at each address. So
//! does a node that misses a member which has never connected. An answer only decides where to dial. The handshake
//! of that connection makes all the usual checks.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::engine::NodeId;
use crate::messages::{Discovered, Hello};
use crate::mutants::{self, Mutant};
use crate::node::{Node, Output, Routes};

/// The backoff between two searches begins at one election timeout, and doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// The state of the searches since this node last missed no member.
#[derive(Default)]
pub(in crate::node) struct Discovery {
    /// When the next search is due, and the backoff before it; `None` while none is needed.
    next: Option<(Duration, Duration)>,
    /// The nodes that a search has found, although they were no members according to this node's log.
    strangers: BTreeSet<NodeId>,
}

impl Node {
    /// Begins a search if one is due.
    pub(in crate::node) fn tick_discovery(&mut self, routes: &dyn Routes) {
        if self.settings.seeds.is_empty() || mutants::on(Mutant::SeedsOnlyAtStart) {
            return;
        }
        // A learner never campaigns, so it still names a leader that is long gone.
        let leader = self.replica.engine.leader().0;
        let has_leader = leader.is_some_and(|leader| leader == self.id || routes.is_connected(leader));
        if has_leader {
            self.stop_dialling_strangers();
        }
        let mut missing = self.other_members().into_iter().filter(|peer| !routes.is_connected(*peer));
        if !missing.any(|peer| !has_leader || !self.searches_by_itself(peer)) || self.closing.has_begun() {
            self.discovery.next = None;
            return;
        }
        let now = self.now.uptime;
        let first_backoff = self.settings.tuning.election_timeout;
        let (due_at, backoff) = *self.discovery.next.get_or_insert((now + first_backoff, first_backoff));
        if now >= due_at {
            let backoff = (2 * backoff).min(BACKOFF_MAX.max(first_backoff));
            self.discovery.next = Some((now + backoff, backoff));
            self.push_output(Output::AskSeeds(self.settings.seeds.clone()));
        }
    }

    /// Whether a member is known to look for this node. One that has never connected may not know the seeds.
    fn searches_by_itself(&self, peer: NodeId) -> bool {
        self.members.borrow().record.levels.of(peer).is_some()
    }

    /// A node has answered at one of the addresses of a seed. Dials it there, if it may be a member of this cluster.
    pub(in crate::node) fn handle_seed_answer(&mut self, at: Discovered, hello: &Hello, routes: &dyn Routes) {
        let peer = hello.from;
        if peer == self.id || routes.is_connected(peer) {
            return;
        }
        let is_member = {
            let members = self.members.borrow();
            let membership = members.bootstrap.membership();
            let identity = membership.members.get(&peer).map(|member| member.identity);
            let is_fit = match identity {
                // The log of this node may lack the members that were added since.
                None | Some(0) => hello.lineage == members.lineage() && !membership.retired.contains(peer),
                Some(identity) => identity == hello.identity,
            };
            if !is_fit {
                return;
            }
            identity.is_some()
        };
        if !is_member {
            self.discovery.strangers.insert(peer);
        }
        if self.may_log(("discovered", peer, &at.endpoint)) {
            let Discovered { seed, endpoint } = &at;
            tracing::info!(node = self.id, peer, "found node {peer} at {endpoint}, through the seed {seed}");
        }
        self.push_output(Output::LearnDiscovered { peer, at });
    }

    /// Once this node knows the current members, stops dialling the nodes that a search has found, and that are none.
    fn stop_dialling_strangers(&mut self) {
        if self.discovery.strangers.is_empty() || !self.replica.engine.knows_members() {
            return;
        }
        for peer in std::mem::take(&mut self.discovery.strangers) {
            if !self.replica.engine.membership().members.contains_key(&peer) {
                self.push_output(Output::StopDialling(peer));
            }
        }
    }
}
