//! The handshake on a socket. Its messages and checks are in [`crate::messages::handshake`].
//!
//! `io` runs the handshake, and `refusals` logs refused connections.

pub(super) mod io;
pub(super) mod refusals;
