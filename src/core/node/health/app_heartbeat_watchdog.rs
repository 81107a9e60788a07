//! The heartbeat watchdog, which detects a hung application. A node whose application hangs stays connected, and goes
//! on voting. It reports the hang to its peers, so that no other node waits for it, and it gets no new vote, group,
//! leadership or client (rule G11). If the hang lasts, and the application makes no progress, it becomes a stall
//! (`app_progress_watchdog`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::NodeId;
use crate::mutants::{self, Mutant};
use crate::node::Node;

/// An application hangs after this time without a heartbeat. It sends one at least every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A longer time between two ticks means that the whole process was suspended, which says nothing about the application.
const TICK_GAP_MAX: Duration = Duration::from_millis(500);

/// While this node's application hangs, a peer that has resumed still counts as hung for this time. Applications that
/// have paused together, as at a breakpoint or in one slow entry, resume at slightly different times. Leadership should
/// not move to the one that happens to be first (rule H4).
const RESUME_GRACE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(in crate::node) struct HeartbeatWatchdog {
    /// The time since the last heartbeat; `None` before the first.
    silence: Option<Duration>,
    ticked_at: Duration,
    /// The peers that count as hung, each with the last time at which its report said so.
    peers: BTreeMap<NodeId, Duration>,
    /// These peers, and this node if it hangs.
    nodes: Vec<NodeId>,
}

impl Node {
    /// The application's event loop has had a turn.
    pub fn handle_application_heartbeat(&mut self) {
        self.heartbeat_watchdog.silence = Some(Duration::ZERO);
        self.note_application_progress();
    }

    /// The nodes whose application hangs, which may include this one.
    pub(in crate::node) fn hung_nodes(&self) -> &[NodeId] {
        &self.heartbeat_watchdog.nodes
    }

    /// Updates which nodes count as hung, from this node's heartbeats and the peers' reports. Passes any change to all
    /// engines, and to the peers.
    pub(in crate::node) fn tick_heartbeat_watchdog(&mut self) {
        let heartbeat_watchdog = &mut self.heartbeat_watchdog;
        let me = self.id;
        let now = self.now.uptime;
        let passed = now.saturating_sub(std::mem::replace(&mut heartbeat_watchdog.ticked_at, now)).min(TICK_GAP_MAX);
        if self.closing.has_begun() {
            heartbeat_watchdog.silence = None;
        } else if let Some(silence) = &mut heartbeat_watchdog.silence {
            *silence += passed;
        }
        // An application can stall in its replay, before its first heartbeat.
        let is_hung = heartbeat_watchdog.silence >= Some(SILENCE_MAX) || self.progress_watchdog.of(me).is_some();
        let has_grace = is_hung && !mutants::on(Mutant::YieldToFirstResumed);
        heartbeat_watchdog.peers.retain(|_, reported_at| has_grace && now < *reported_at + RESUME_GRACE);
        heartbeat_watchdog.peers.extend(self.groups.status_reports.hung_peers().map(|peer| (peer, now)));
        let nodes = heartbeat_watchdog.peers.keys().copied().chain(is_hung.then_some(me)).collect::<Vec<_>>();
        if nodes == heartbeat_watchdog.nodes {
            return;
        }
        // The hung node's own log lines would wait for its loop.
        for peer in nodes.iter().filter(|id| **id != me && !heartbeat_watchdog.nodes.contains(id)) {
            tracing::info!(node = me, peer, "the application of node {peer} hangs, so that node gets no new work");
        }
        self.groups.iter_mut().chain([&mut self.replica]).for_each(|replica| replica.engine.set_hung_nodes(&nodes));
        heartbeat_watchdog.nodes = nodes;
        self.groups.status_reports.request();
        self.reporting.is_status_changed = true;
    }
}
