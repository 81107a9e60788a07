//! A node whose application hangs stays connected, and goes on voting. It reports the hang to its peers, so that no other
//! node waits for it, and it gets no new vote, group, leadership or client (rule G11). If the hang lasts, and the
//! application makes no progress, it becomes a stall (`stalls`).

use std::time::Duration;

use super::Node;
use crate::engine::NodeId;

/// An application hangs after this time without a heartbeat. It sends one at least every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A longer time between two ticks means that the whole process was suspended, which says nothing about the application.
const TICK_GAP_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Hangs {
    /// The time since the last heartbeat; `None` before the first.
    silence: Option<Duration>,
    ticked_at: Duration,
    nodes: Vec<NodeId>,
}

impl Node {
    /// The application's event loop has had a turn.
    pub fn handle_application_heartbeat(&mut self) {
        self.hangs.silence = Some(Duration::ZERO);
        self.note_application_progress();
    }

    /// The nodes whose application hangs, which may include this one.
    pub(super) fn hung_nodes(&self) -> &[NodeId] {
        &self.hangs.nodes
    }

    pub(super) fn tick_hangs(&mut self) {
        let (hangs, me, now) = (&mut self.hangs, self.id, self.now.uptime);
        let passed = now.saturating_sub(std::mem::replace(&mut hangs.ticked_at, now)).min(TICK_GAP_MAX);
        hangs.silence = hangs.silence.map(|silence| silence + passed).filter(|_| !self.closing.has_begun());
        // An application can stall in its replay, before its first heartbeat.
        let is_hung = hangs.silence >= Some(SILENCE_MAX) || self.stalls.of(me).is_some();
        let nodes = self.groups.survey.hung_peers().chain(is_hung.then_some(me)).collect::<Vec<_>>();
        if nodes == hangs.nodes {
            return;
        }
        // The hung node's own log lines would wait for its loop.
        for peer in nodes.iter().filter(|id| **id != me && !hangs.nodes.contains(id)) {
            tracing::info!(node = me, peer, "the event loop of node {peer} hangs, so that node gets no new work");
        }
        self.groups.iter_mut().chain([&mut self.replica]).for_each(|replica| replica.engine.set_hung_nodes(&nodes));
        hangs.nodes = nodes;
        self.groups.survey.request();
        self.reporting.is_status_changed = true;
    }
}
