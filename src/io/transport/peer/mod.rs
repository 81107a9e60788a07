//! The protocol between peers: Raft messages and forwarded commands, on connections that stay open.
//!
//! | module | what it is |
//! |---|---|
//! | `peers` | the state of all peers, which all tasks of the network share |
//! | `dialer` | keeps a connection to each peer |
//! | `seeds` | finds out which nodes answer at the addresses of the seeds |
//! | `connection`, `socket_writer` | the reader and writer of each connection |
//! | [`batch`] | the frames that the driver sends to one peer in one round of its loop |
//! | `idle` | keepalive: closes connections on which nothing arrives any more |
//! | `ended` | whether a peer's process has ended, or only its connection |
//! | `traffic` | statistics of each peer's connections |

pub mod batch;
pub(super) mod connection;
pub(super) mod dialer;
pub(super) mod ended;
pub(super) mod idle;
pub(super) mod peers;
pub(super) mod seeds;
mod socket_writer;
pub(super) mod traffic;
