//! Only voters count (Raft paper 6, thesis 4.2.1). A leader has the votes of a majority in both halves of a joint
//! configuration. What is committed is on the disks of such majorities. A learner gets a vote only when it has caught
//! up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::{ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};

use super::{Checker, EventContext, Kept, Verdict};
use crate::engine::{Cursors, NodeId};
use crate::node::Tuning;
use crate::sim::event::{MachineEvent, NodeView};
use crate::sim::members::has_quorum;
use crate::sim::network::MachineId;

/// A learner that gets a vote may lag behind the commit index by at most an election timeout plus this many ticks.
const TICKS_SPARE: u64 = 2;

/// The last known state of a machine's node.
struct Known {
    id: NodeId,
    cursors: Cursors,
    ticks: u64,
    conf: ConfState,
    /// Pairs of a tick and the commit index at that tick, since the node became leader.
    committed: VecDeque<(u64, u64)>,
    /// The term in which it has just become leader: its votes have not been checked yet.
    won: Option<u64>,
    /// The last term in which the node became leader. A leader reports `Leads` again when it has caught up, perhaps
    /// with other members, so its votes are checked only at the first report.
    leads_in: u64,
}

pub struct Voters {
    election_ticks: u64,
    known: BTreeMap<MachineId, Known>,
    /// The nodes that voted for each candidate, by term and candidate.
    votes: BTreeMap<(u64, NodeId), BTreeSet<NodeId>>,
    /// The highest index that followers have acknowledged as durable, by term, leader and follower.
    acknowledged: BTreeMap<(u64, NodeId, NodeId), u64>,
}

impl Voters {
    pub fn new(tuning: &Tuning) -> Self {
        let election_ticks = tuning.election_ticks() as u64;
        Self { election_ticks, known: BTreeMap::new(), votes: BTreeMap::new(), acknowledged: BTreeMap::new() }
    }

    fn stand(&mut self, machine: MachineId, view: &NodeView) -> Verdict {
        let NodeView { id, cursors, ticks, conf, .. } = *view;
        let before = self.known.remove(&machine);
        let Some(mut known) = before else {
            let (conf, committed) = (conf.clone(), VecDeque::new());
            self.known.insert(machine, Known { id, cursors, ticks, conf, committed, won: None, leads_in: 0 });
            return Ok(());
        };
        let term = cursors.term;
        // If the node applied a change of the members in this round, it may have counted votes and acknowledgements
        // before or after that change. So a majority in either configuration is accepted.
        let confs = [&known.conf, conf];
        if let Some(won) = known.won.take().filter(|won| *won == term) {
            let votes = self.votes.get(&(won, id)).cloned().unwrap_or_default();
            if !confs.iter().any(|conf| has_quorum(conf, |voter| voter == id || votes.contains(&voter))) {
                return Err(format!("leader in term {won} by the votes of {votes:?}, with {conf:?}"));
            }
        }
        let led = known.cursors.leads && known.cursors.term == term;
        if led && cursors.leads && cursors.commit > known.cursors.commit {
            let commit = cursors.commit;
            let holds = |voter: NodeId| {
                voter == id || self.acknowledged.get(&(term, id, voter)).is_some_and(|index| *index >= commit)
            };
            if !confs.iter().any(|conf| has_quorum(conf, holds)) {
                return Err(format!("leader in term {term}, it takes {commit} for committed, with {conf:?}"));
            }
        }
        if !led {
            known.committed.clear();
        }
        known.committed.push_back((ticks, cursors.commit));
        while known.committed.get(1).is_some_and(|(at, _)| at + self.election_ticks + TICKS_SPARE < ticks) {
            known.committed.pop_front();
        }
        (known.cursors, known.ticks) = (cursors, ticks);
        if known.conf != *conf {
            known.conf = conf.clone();
        }
        self.known.insert(machine, known);
        Ok(())
    }

    /// Checks that the entries that a leader appends promote no learner that lags behind.
    fn append(&self, machine: MachineId, term: u64, entries: &[Entry]) -> Verdict {
        let Some(known) = self.known.get(&machine).filter(|it| it.cursors.leads && it.cursors.term == term) else {
            return Ok(());
        };
        let long_ago = known.ticks.saturating_sub(self.election_ticks + TICKS_SPARE);
        let behind = known.committed.iter().take_while(|(at, _)| *at <= long_ago).last();
        for learner in entries.iter().filter(|entry| entry.term == term).flat_map(promoted) {
            // A leader that has become a learner may promote itself: it cannot lag behind its own log.
            let is_learner = known.conf.learners.contains(&learner) && learner != known.id;
            let has = self.acknowledged.get(&(term, known.id, learner)).copied().unwrap_or(0);
            if let Some((_, ought)) = behind.filter(|(_, ought)| is_learner && has < *ought) {
                return Err(format!("node {learner} gets a vote; it has {has}, and {ought} was committed long before"));
            }
        }
        Ok(())
    }
}

fn promoted(entry: &Entry) -> Vec<NodeId> {
    use prost::Message as _;
    if entry.entry_type != EntryType::EntryConfChangeV2 as i32 {
        return Vec::new();
    }
    let change = ConfChangeV2::decode(entry.data.as_slice()).unwrap_or_default();
    let votes = change.changes.iter().filter(|single| single.change_type == ConfChangeType::AddNode as i32);
    votes.map(|single| single.node_id).collect()
}

impl Checker for Voters {
    fn recovered(&mut self, _: &Kept) -> Verdict {
        (self.known, self.votes, self.acknowledged) = Default::default();
        Ok(())
    }

    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { .. } | MachineEvent::Stopped { .. } => drop(self.known.remove(&context.machine)),
            MachineEvent::Voted { term, from, to } => drop(self.votes.entry((*term, *to)).or_default().insert(*from)),
            MachineEvent::Acknowledged { term, from, to, index } => {
                let highest = self.acknowledged.entry((*term, *to, *from)).or_default();
                *highest = (*highest).max(*index);
            }
            MachineEvent::Leads { term } => {
                if let Some(known) = self.known.get_mut(&context.machine).filter(|known| known.leads_in != *term) {
                    (known.won, known.leads_in) = (Some(*term), *term);
                }
            }
            MachineEvent::Appended { term: Some(term), entries } => {
                return self.append(context.machine, *term, entries)
            }
            MachineEvent::Members(view) => return self.stand(context.machine, view),
            _ => {}
        }
        Ok(())
    }
}
