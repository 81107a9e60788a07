//! A leader's record of its followers is consistent (Raft paper, 5.3): during a term, the match index of a follower
//! never falls and never passes the end of the leader's log, and the next index is above it.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::engine::NodeId;
use crate::world::network::MachineId;

#[derive(Default)]
pub struct Followers {
    /// The term and the match index, by leader and follower.
    matched: BTreeMap<(MachineId, NodeId), (u64, u64)>,
}

impl Checker for Followers {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        if matches!(event, MachineEvent::Started { .. }) {
            self.matched.retain(|(machine, _), _| *machine != context.machine);
        }
        let MachineEvent::FollowerProgress { term, last, peers } = event else { return Ok(()) };
        for peer in *peers {
            let before = self.matched.insert((context.machine, peer.id), (*term, peer.matched));
            let before = before.filter(|(in_term, _)| in_term == term).map_or(0, |(_, matched)| matched);
            if peer.matched < before || peer.matched > *last {
                return Err(format!(
                    "the leader of term {term} has match index {1} for node {0}, earlier {before}; its own log ends \
                     at {last}",
                    peer.id, peer.matched
                ));
            }
            if peer.next <= peer.matched {
                return Err(format!(
                    "the leader of term {term} would send entry {} to node {}, whose match index is {}",
                    peer.next, peer.id, peer.matched
                ));
            }
        }
        Ok(())
    }
}
