//! A leader gives a follower a read index only if that is of its own term, and a majority was in no later term after the
//! read began (rule C6). Few answers that break this are stale, so a history alone would hardly show it.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::ConfState;

use crate::checkers::event::MachineEvent;
use crate::checkers::skips::Reason;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::NodeId;
use crate::faults::membership::has_quorum;
use crate::world::clock::Time;
use crate::world::network::MachineId;

#[derive(Default)]
pub struct Reads {
    /// When each round began.
    rounds: BTreeMap<Vec<u8>, Time>,
    /// When each node last answered a heartbeat, by term.
    heartbeats: BTreeMap<u64, BTreeMap<NodeId, Time>>,
    /// The lowest index of each term.
    first_indexes: BTreeMap<u64, u64>,
    confs: BTreeMap<MachineId, ConfState>,
    /// The peers that have confirmed each answer of a machine since it last reported its members.
    unchecked: BTreeMap<MachineId, Vec<BTreeSet<NodeId>>>,
}

impl Checker for Reads {
    fn on_recovery(&mut self, _: &RecoveredLog) -> Verdict {
        *self = Self::default();
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match *event {
            MachineEvent::Started { .. } => drop(self.unchecked.remove(&context.machine)),
            MachineEvent::Appended { entries, .. } => {
                for entry in entries {
                    let first = self.first_indexes.entry(entry.term).or_insert(entry.index);
                    *first = entry.index.min(*first);
                }
            }
            MachineEvent::AskedForRead { round } => drop(self.rounds.entry(round.to_vec()).or_insert(context.now)),
            MachineEvent::AnsweredHeartbeat { term, from } => {
                self.heartbeats.entry(term).or_default().insert(from, context.now);
            }
            MachineEvent::AnsweredRead { round, term, to, index } => {
                if self.first_indexes.get(&term).is_some_and(|first| index < *first) {
                    return Err(format!("the leader of term {term} gave the read index {index}, of an earlier term"));
                }
                // A peer confirms the read by answering a heartbeat after the round began. The node that has asked
                // counts too. The next `Members` event has the voters with which they are compared.
                context.skips.count(Reason::NotReported, !self.rounds.contains_key(round));
                let Some(began) = self.rounds.get(round) else { return Ok(()) };
                let answers = self.heartbeats.get(&term).into_iter().flatten();
                let peers = answers.filter(|(_, at)| *at >= began).map(|(peer, _)| *peer).chain([to]);
                self.unchecked.entry(context.machine).or_default().push(peers.collect());
            }
            MachineEvent::Members(ref view) => {
                // The node may have answered before or after a change of the members.
                let before = self.confs.insert(context.machine, view.conf.clone());
                for peers in self.unchecked.remove(&context.machine).unwrap_or_default() {
                    let has_confirmed = |voter| voter == view.id || peers.contains(&voter);
                    if !before.iter().chain([view.conf]).any(|conf| has_quorum(conf, has_confirmed)) {
                        return Err(format!("only {peers:?} confirmed a read, no quorum of {:?}", view.conf));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
