//! The network of a node: connections to peers, clients and operators' tools. It is used by the driver, the thread that
//! runs the node's loop, round after round.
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
//! | [`wire`] | the frame format, and the buffers of a connection |
//! | [`handshake`] | what both sides check before anything else: [`Hello`], [`Refusal`], and the driver's [`Gate`] |
//! | [`tls`] | certificate files, the names and roles in certificates, and encrypted streams |
//! | [`common`] | socket options, name lookup, exits of processes, tasks, and a limit on repeated log lines |
//!
//! | file | what it is |
//! |---|---|
//! | [`network`] | [`Network`], the driver's interface to all of this |
//! | [`events`] | what the network reports to the driver |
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
pub mod handshake;
mod listener;
pub mod network;
pub mod options;
pub mod peer;
pub mod snapshots;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod wire;

pub use common::log_limiter::LogLimiter;
pub use common::resolve::Resolve;
pub use events::{Events, NetworkEvent};
pub use handshake::{DurableState, Gate, Hello, Refusal, RefusalCode, Role};
pub use network::Network;
pub use options::NetworkOptions;
pub use peer::addresses::{Addresses, Source};
pub(crate) use peer::dialer::Backoff;
pub use wire::Rejected;
