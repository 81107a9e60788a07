//! The network of a node: connections to peers, clients and operators' tools. It is used by the driver, the thread that
//! runs the node's loop, round after round. What they send each other is in [`crate::messages`].
//!
//! | protocol | what it carries |
//! |---|---|
//! | [`peer`] | Raft messages and forwarded commands between nodes |
//! | [`snapshots`] | transfers of snapshots, each on a connection of its own |
//! | [`client`] | calls of clients |
//! | [`admin`] | requests of operators' tools |
//!
//! | shared by all protocols | what it is |
//! |---|---|
//! | `framing` | the buffers of a connection |
//! | `handshake` | what both sides check before anything else |
//! | [`tls`] | certificate files, the names and roles in certificates, and encrypted streams |
//! | [`common`] | socket options, name lookup, exits of processes, and tasks |
//!
//! | file | what it is |
//! |---|---|
//! | [`network`] | [`Network`], the driver's interface to all of this |
//! | [`events`] | the queue of what the network reports to the driver |
//! | [`options`] | limits and durations |
//! | `listener` | accepts connections, and passes each to its protocol |
//!
//! The whole network of a node runs on the driver's thread: every task is a local task, and nothing is locked.
//!
//! Messages need no tasks of their own. The driver encodes them into the [`peer::batch::FrameBatch`] of each peer. At
//! the end of the driver's round, [`Network::flush`] writes each batch directly to a socket. If the socket would block,
//! the connection's writer task writes the rest. So each connection is one ordered stream.

pub mod admin;
pub mod client;
pub mod common;
pub mod events;
mod framing;
mod handshake;
mod listener;
pub mod network;
pub mod options;
pub mod peer;
pub mod snapshots;
#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test may panic if no thread can start")]
mod tests;
pub mod tls;

pub use common::resolve::Resolver;
pub use events::Events;
pub use network::Network;
pub use options::NetworkOptions;

/// Limits repeated log lines by tokio's clock.
pub(crate) type LogLimiter = crate::log_limiter::LogLimiter<tokio::time::Instant>;
