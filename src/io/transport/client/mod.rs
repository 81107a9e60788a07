//! The protocol between clients and nodes. Its messages are in [`crate::messages::client`].
//!
//! | module | what it is |
//! |---|---|
//! | [`dialer`], [`handshake`] | how a client connects to a node |
//! | `service` | the node's side |
//! | [`duplex`] | reads and writes the frames of a connection, at the client's end and at the node's |
//! | [`socket`] | the Unix socket for clients on the node's machine |

pub mod dialer;
pub mod duplex;
pub mod handshake;
pub(super) mod service;
pub mod socket;
