//! Only voters count (Raft paper 6, thesis 4.2.1). A leader has the votes of a majority in both halves of a joint
//! configuration. What is committed is on the disks of such majorities. A learner is promoted only when it has caught
//! up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::{ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};

use crate::checkers::event::{MachineEvent, NodeView};
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::{EngineProgress, NodeId};
use crate::faults::membership::has_quorum;
use crate::node::Tuning;
use crate::world::network::MachineId;

/// A learner that is promoted must have all entries that were committed an election timeout plus this many ticks ago.
const TICKS_SPARE: u64 = 2;

/// The last known state of a machine's node.
struct NodeRecord {
    id: NodeId,
    cursors: EngineProgress,
    ticks: u64,
    conf: ConfState,
    /// Pairs of a tick and the commit index at that tick, since the node became leader.
    committed: VecDeque<(u64, u64)>,
    /// The term in which the node has just become leader, until its votes have been checked.
    unchecked_term: Option<u64>,
    /// The last term in which the node became leader. A leader reports `Leads` again when it has applied the first
    /// entry of its term. The members may have changed by then, so its votes are checked only at the first report.
    leader_term: u64,
}

pub struct Voters {
    election_ticks: u64,
    nodes: BTreeMap<MachineId, NodeRecord>,
    /// The nodes that voted for each candidate, by term and candidate.
    votes: BTreeMap<(u64, NodeId), BTreeSet<NodeId>>,
    /// The highest index that followers have acknowledged as durable, by term, leader and follower.
    acknowledged: BTreeMap<(u64, NodeId, NodeId), u64>,
}

impl Voters {
    pub fn new(tuning: &Tuning) -> Self {
        let election_ticks = tuning.election_ticks() as u64;
        Self { election_ticks, nodes: BTreeMap::new(), votes: BTreeMap::new(), acknowledged: BTreeMap::new() }
    }

    /// Checks that a quorum has backed the node's election, and any advance of its commit index as leader, since its
    /// last report. The first report after a start is only recorded.
    fn check_majorities(&mut self, machine: MachineId, view: &NodeView) -> Verdict {
        let NodeView { id, cursors, ticks, conf, .. } = *view;
        let before = self.nodes.remove(&machine);
        let Some(mut record) = before else {
            let conf = conf.clone();
            let committed = VecDeque::new();
            self.nodes.insert(
                machine,
                NodeRecord { id, cursors, ticks, conf, committed, unchecked_term: None, leader_term: 0 },
            );
            return Ok(());
        };
        let term = cursors.term;
        // If the node has applied a change of the members since the last check, it may have counted votes and
        // acknowledgements before or after that change. So a majority in either configuration is accepted.
        let confs = [&record.conf, conf];
        if let Some(unchecked_term) = record.unchecked_term.take().filter(|unchecked_term| *unchecked_term == term) {
            let votes = self.votes.get(&(unchecked_term, id)).cloned().unwrap_or_default();
            if !confs.iter().any(|conf| has_quorum(conf, |voter| voter == id || votes.contains(&voter))) {
                return Err(format!("it won term {unchecked_term} without a quorum: votes {votes:?}, {conf:?}"));
            }
        }
        let was_leader = record.cursors.is_leader && record.cursors.term == term;
        if was_leader && cursors.is_leader && cursors.commit > record.cursors.commit {
            let commit = cursors.commit;
            let holds = |voter: NodeId| {
                voter == id || self.acknowledged.get(&(term, id, voter)).is_some_and(|index| *index >= commit)
            };
            if !confs.iter().any(|conf| has_quorum(conf, holds)) {
                return Err(format!("the leader of term {term} committed {commit} without a quorum of {conf:?}"));
            }
        }
        if !was_leader {
            record.committed.clear();
        }
        // `check_promotions` needs the commit index of an election timeout ago, and no older ones.
        record.committed.push_back((ticks, cursors.commit));
        while record.committed.get(1).is_some_and(|(at, _)| at + self.election_ticks + TICKS_SPARE < ticks) {
            record.committed.pop_front();
        }
        (record.cursors, record.ticks) = (cursors, ticks);
        if record.conf != *conf {
            record.conf = conf.clone();
        }
        self.nodes.insert(machine, record);
        Ok(())
    }

    /// Checks that the entries that a leader appends promote no learner that lags behind.
    fn check_promotions(&self, machine: MachineId, term: u64, entries: &[Entry]) -> Verdict {
        let Some(record) = self.nodes.get(&machine).filter(|it| it.cursors.is_leader && it.cursors.term == term) else {
            return Ok(());
        };
        let cutoff_tick = record.ticks.saturating_sub(self.election_ticks + TICKS_SPARE);
        let old_commit = record.committed.iter().take_while(|(at, _)| *at <= cutoff_tick).last();
        for learner in entries.iter().filter(|entry| entry.term == term).flat_map(promoted_ids) {
            // A leader that has become a learner may promote itself: it cannot lag behind its own log.
            let is_learner = record.conf.learners.contains(&learner) && learner != record.id;
            let matched = self.acknowledged.get(&(term, record.id, learner)).copied().unwrap_or(0);
            if let Some((_, required)) = old_commit.filter(|(_, required)| is_learner && matched < *required) {
                return Err(format!(
                    "node {learner} is promoted at match index {matched}, but {required} was committed long before"
                ));
            }
        }
        Ok(())
    }
}

/// The nodes to which this entry gives a vote.
fn promoted_ids(entry: &Entry) -> Vec<NodeId> {
    use prost::Message as _;
    if entry.entry_type != EntryType::EntryConfChangeV2 as i32 {
        return Vec::new();
    }
    let change = ConfChangeV2::decode(entry.data.as_slice()).unwrap_or_default();
    let votes = change.changes.iter().filter(|single| single.change_type == ConfChangeType::AddNode as i32);
    votes.map(|single| single.node_id).collect()
}

impl Checker for Voters {
    fn on_recovery(&mut self, _: &RecoveredLog) -> Verdict {
        (self.nodes, self.votes, self.acknowledged) = Default::default();
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { .. } | MachineEvent::Stopped { .. } => drop(self.nodes.remove(&context.machine)),
            MachineEvent::Voted { term, from, to } => drop(self.votes.entry((*term, *to)).or_default().insert(*from)),
            MachineEvent::Acknowledged { term, from, to, index } => {
                let highest = self.acknowledged.entry((*term, *to, *from)).or_default();
                *highest = (*highest).max(*index);
            }
            MachineEvent::Leads { term } => {
                if let Some(record) = self.nodes.get_mut(&context.machine).filter(|record| record.leader_term != *term)
                {
                    (record.unchecked_term, record.leader_term) = (Some(*term), *term);
                }
            }
            MachineEvent::Appended { term: Some(term), entries } => {
                return self.check_promotions(context.machine, *term, entries);
            }
            MachineEvent::Members(view) => return self.check_majorities(context.machine, view),
            _ => {}
        }
        Ok(())
    }
}
