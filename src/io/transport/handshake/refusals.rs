//! Logs refused connections, without repetitions. Refusals between nodes are also reported to the driver, as events.

use std::cell::RefCell;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};

use tokio::time::Instant;

use crate::engine::NodeId;
use crate::log_limiter::Occurrence;
use crate::messages::NetworkEvent;
use crate::messages::handshake::{Refusal, RefusalCode};
use crate::transport::LogLimiter;
use crate::transport::peer::peers::Peers;

/// How many different messages about unauthenticated connections are logged in an interval.
const UNAUTHENTICATED_MESSAGES_MAX: usize = 64;

/// Whether a refusal is normal while members change, because one side learns of the change before the other. A refusal
/// that persists is logged as a warning.
fn is_transient(code: RefusalCode, occurrence: Occurrence) -> bool {
    matches!(code, RefusalCode::NotAMember | RefusalCode::WrongNode) && occurrence == Occurrence::First
}

/// Limits how often messages about connections are logged.
pub(in crate::transport) struct LogLimits {
    peers: RefCell<LogLimiter>,
    /// For connections without a completed handshake. This limiter is separate, because the other side chooses the
    /// text, and must not be able to suppress messages about peers.
    unauthenticated: RefCell<LogLimiter>,
}

impl Default for LogLimits {
    fn default() -> Self {
        let unauthenticated = RefCell::new(LogLimiter::new(UNAUTHENTICATED_MESSAGES_MAX));
        Self { peers: RefCell::default(), unauthenticated }
    }
}

impl Peers {
    /// Whether this message about a peer may be logged now.
    pub fn may_log(&self, key: impl Hash) -> bool {
        self.log_limits.peers.borrow_mut().may_log(key, Instant::now())
    }

    /// Whether this message about a connection without a completed handshake may be logged now.
    pub fn may_log_unauthenticated(&self, key: impl Hash) -> bool {
        self.log_limits.unauthenticated.borrow_mut().may_log(key, Instant::now())
    }

    /// Logs and reports a refused connection from `from`, whose sender claims to be `peer`.
    pub fn report_inbound_refusal(&self, peer: NodeId, by_us: bool, from: SocketAddr, refusal: &Refusal) {
        let Refusal { code, reason } = refusal.clone();
        let occurrence =
            self.log_limits.unauthenticated.borrow_mut().occurrence((peer, by_us, code, &reason), Instant::now());
        let Some(occurrence) = occurrence else { return };
        let text = match by_us {
            true => format!("refused a connection from node {peer}: {reason}"),
            false => format!("node {peer} dialled, and refused this node: {reason}"),
        };
        // If the dialer has reached the wrong node, only the dialer logs a warning: its list of members is wrong.
        match is_transient(code, occurrence) || by_us && code == RefusalCode::WrongNode {
            true => tracing::info!(node = self.me, peer, %from, ?code, "{text}"),
            false => tracing::warn!(node = self.me, peer, %from, ?code, "{text}"),
        }
        self.events.push(NetworkEvent::Refused { peer, by_us, dialled: false, code, reason }, 0);
    }

    /// Logs the refusal of an operator's tool, or of a new node that asks to join.
    pub fn log_tool_refusal(&self, from: SocketAddr, refusal: &Refusal) {
        let Refusal { code, reason } = refusal;
        if self.may_log_unauthenticated((code, reason)) {
            tracing::warn!(node = self.me, %from, ?code, "refused a tool or new node: {reason}");
        }
    }

    /// Logs why a client was refused. `source` is its address; `None` for the Unix socket.
    pub fn log_client_refusal(&self, source: Option<IpAddr>, refusal: &Refusal) {
        let Refusal { code, reason } = refusal;
        if self.may_log_unauthenticated((source, code, reason)) {
            let from = source.map_or("this machine".to_owned(), |source| source.to_string());
            tracing::warn!(node = self.me, %from, ?code, "refused a client: {reason}");
        }
    }

    /// Logs that TLS failed with an unauthenticated sender.
    pub fn log_tls_refusal(&self, source: IpAddr, by_us: bool, from: SocketAddr, refusal: &Refusal) {
        // The other side can vary the reason, so the rate limit of log lines does not distinguish reasons.
        if !self.may_log_unauthenticated((source, by_us, "tls")) {
            return;
        }
        let Refusal { code, reason } = refusal;
        match by_us {
            true => tracing::warn!(node = self.me, %from, ?code, "refused a connection: {reason}"),
            false => tracing::warn!(node = self.me, %from, ?code, "the dialer refused this node: {reason}"),
        }
    }

    /// Logs and reports a refused connection that this node had dialled.
    pub fn report_outbound_refusal(&self, peer: NodeId, by_us: bool, refusal: &Refusal) {
        let code = refusal.code;
        let reason = refusal.reason.clone();
        let occurrence = self.log_limits.peers.borrow_mut().occurrence((peer, by_us, code, &reason), Instant::now());
        let Some(occurrence) = occurrence else { return };
        let text = match by_us {
            true => format!("refused to connect to node {peer}: {reason}"),
            false => format!("node {peer} refused this node: {reason}"),
        };
        let is_replaced = code == RefusalCode::WrongNode && self.peer_admission.is_replaced(peer);
        match is_transient(code, occurrence) || is_replaced {
            true => tracing::info!(node = self.me, peer, ?code, "{text}"),
            false => tracing::warn!(node = self.me, peer, ?code, "{text}"),
        }
        self.events.push(NetworkEvent::Refused { peer, by_us, dialled: true, code, reason }, 0);
    }
}
