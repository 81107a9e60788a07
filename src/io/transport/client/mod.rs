//! The protocol between clients and nodes. Its messages are in [`crate::messages::client`].
//!
//! | module | what it is |
//! |---|---|
//! | [`dialer`], [`handshake`] | how a client connects to a node |
//! | `service`, `pending` | the node's side, and its count of unanswered requests |
//! | [`duplex`] | reads and writes the frames of a connection, at the client's end and at the node's |
//! | [`socket`] | the Unix socket for clients on the node's machine |

pub mod dialer;
pub mod duplex;
pub mod handshake;
mod pending;
pub(super) mod service;
pub mod socket;
