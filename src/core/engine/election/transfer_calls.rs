//! Takes calls for a leadership transfer, and rules out the targets that could not lead.

use std::borrow::Cow;

use crate::engine::main_loop::pending_calls::Waiter;
use crate::engine::{CallEnd, Effect, Engine, Failure, NodeId, Token};

impl Engine {
    /// Handles the application's call to transfer leadership to `to`; if `None`, to the voter with the longest log.
    pub fn handle_transfer(&mut self, token: Token, to: Option<NodeId>, deadline_ns: u64) {
        if let Some(obstacle) = to.filter(|target| *target != self.id).and_then(|target| self.why_cannot_lead(target)) {
            let reason = format!("{obstacle}, so it cannot lead: name another node");
            return self.effects.push(Effect::Ended(token, CallEnd::Failed(Failure::Transfer { reason })));
        }
        match self.transfers.handle_call(&self.raw, &self.peers.connected, token, to) {
            Some(effect) => self.effects.push(effect),
            None => self.calls.transfers.push(Waiter { token, deadline_ns }, to),
        }
    }

    /// Why `peer` is no suitable target, for the caller's error; `None` if nothing is known against it. An application
    /// is *stalled* if it has long made no progress (rule H4).
    fn why_cannot_lead(&self, peer: NodeId) -> Option<String> {
        if self.has_hung_disk(peer) {
            return Some(format!("a write to the disk of node {peer} hangs"));
        }
        self.peers.stalled.contains(&peer).then(|| format!("the application of node {peer} is stalled"))
    }

    /// Advances any leadership transfer, with the connected peers that could lead as its possible targets.
    pub(in crate::engine) fn continue_transfer(&mut self) {
        // Report any change of the leader first, so that the application sees the new leader before its transfer calls
        // end.
        self.publish_leadership();
        // A node whose disk hangs could not even store its own vote (rule H1).
        let mut targets = Cow::Borrowed(&self.peers.connected);
        for hung in &self.peers.hung_disks {
            targets.to_mut().remove(hung);
        }
        // A stalled node still commits entries, so it is better than no successor (rule H4).
        let stalled = &self.peers.stalled;
        if !stalled.is_empty() && targets.iter().any(|id| self.has_vote(*id) && !stalled.contains(id)) {
            targets.to_mut().retain(|id| !stalled.contains(id));
        }
        self.transfers.advance(&mut self.raw, &targets, &mut self.calls.transfers, &mut self.effects);
    }
}
