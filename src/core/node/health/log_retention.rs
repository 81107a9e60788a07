//! How far back the logs of this node and of its cluster reach (rule A4). Point-in-time recovery needs the entries
//! that `Config.log_retention` keeps after compaction. So a metric shows how far back they go, and `aioraft drain` warns
//! if a node that leaves has the only ones.
//!
//! A *reach* is the wall time from which a node has all entries of all its logs. It is 0 while they have lost none, and
//! [`NO_REACH`] for a node that has no history.

use crate::engine::NodeId;
use crate::node::Node;
use crate::storage::LogHistory;

/// The reach of a node without a history.
const NO_REACH: u64 = u64::MAX;

/// What the members have together. Each log counts by the replica that reaches furthest back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct ClusterHistory {
    /// The reach of this node and its connected peers; `None` without a retention.
    pub since_ns: Option<u64>,
    /// Before this time, this node has entries that no connected peer has which stays; `None` if it has none such.
    pub sole_until_ns: Option<u64>,
}

impl Node {
    /// The log has reported this about its retained entries.
    pub fn handle_log_history(&mut self, history: LogHistory) {
        self.reporting.is_status_changed |= std::mem::replace(&mut self.history, history) != history;
    }

    /// The wall time from which this node has all entries of all its logs; `None` without a retention. The `since_ns`
    /// fields of `history` are the times after which the logs have lost no entry, or 0 if they have lost none.
    pub(in crate::node) fn retained_since_ns(&self) -> Option<u64> {
        let engine = &self.replica.engine;
        let lost_until_ns = self.history.main_log_since_ns;
        // A quiet log may have no entry left, or only late ones, and still lack none since its last loss.
        let last_loss = (engine.has_retention() && lost_until_ns > 0).then_some(lost_until_ns);
        let main_log = engine.retained_since_ns().into_iter().chain(last_loss).min()?;
        Some(main_log.max(self.history.groups_since_ns))
    }

    /// This node's reach; `None` without a retention.
    pub(in crate::node) fn reach_ns(&self) -> Option<u64> {
        self.replica.engine.has_retention().then(|| match self.replica.engine.has_whole_log() {
            true => self.history.groups_since_ns,
            false => self.retained_since_ns().unwrap_or(NO_REACH),
        })
    }

    /// Combines the reaches that the peers have reported with this node's. It reads the whole table of groups.
    pub(in crate::node) fn scan_history(&self) -> ClusterHistory {
        let Some(own) = self.reach_ns() else { return ClusterHistory::default() };
        let me = self.id;
        let engine = &self.replica.engine;
        let peers = engine.membership().members.iter().filter_map(|(id, member)| {
            Some((*id, self.groups.status_reports.report_of(*id)?.reach_ns?, member.departure().is_none()))
        });
        let peers = peers.collect::<Vec<_>>();
        // Each log reaches back as far as its best replica (the minimum), and the whole as far as its worst log (the
        // maximum). `of_staying_peers` covers only this node's logs, and leaves out peers that close or leave.
        let mut of_all = 0;
        let mut of_staying_peers = 0;
        let mut count_log = |has_replica_on: &dyn Fn(NodeId) -> bool| {
            let holders = || peers.iter().filter(|(id, ..)| has_replica_on(*id));
            let here = if has_replica_on(me) { own } else { NO_REACH };
            of_all = of_all.max(holders().map(|(_, reach, _)| *reach).fold(here, u64::min));
            if has_replica_on(me) {
                let staying = holders().filter(|(.., stays)| *stays).map(|(_, reach, _)| *reach);
                of_staying_peers = of_staying_peers.max(staying.fold(NO_REACH, u64::min));
            }
        };
        count_log(&|_| true);
        for (_, group) in engine.groups().iter().filter(|(_, group)| !group.is_being_removed) {
            count_log(&|member| group.has_replica_on(member));
        }
        ClusterHistory { since_ns: Some(of_all), sole_until_ns: (own < of_staying_peers).then_some(of_staying_peers) }
    }
}
