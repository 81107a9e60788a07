//! How far back the logs of this node and of its peers reach (rule A4).

use super::Node;
use crate::engine::NodeId;
use crate::storage::LogHistory;

impl Node {
    /// The log has reported this about its retained entries.
    pub fn handle_log_history(&mut self, history: LogHistory) {
        self.reporting.is_status_changed |= std::mem::replace(&mut self.history, history) != history;
    }

    /// The wall time from which this node has all entries, also those of its groups. `None` if it retains nothing, and
    /// while its own log has no entry with a time.
    pub(super) fn retained_since_ns(&self) -> Option<u64> {
        Some(self.replica.engine.retained_since_ns()?.max(self.history.groups_since_ns))
    }

    /// The same for a peer, if it is connected and has reported that.
    pub(super) fn peer_retained_since_ns(&self, peer: NodeId) -> Option<u64> {
        self.groups.survey.report_of(peer)?.retained_since_ns
    }

    /// Whether its logs have lost no entry yet, so that a short history only means a young cluster.
    pub(super) fn is_history_whole(&self) -> bool {
        self.replica.engine.has_whole_log() && self.history.groups_since_ns == 0
    }
}
