//! Helpers that all protocols share, besides frames and the handshake.
//!
//! | module | what it is |
//! |---|---|
//! | `sockets` | connecting, and the socket options that detect a lost peer, on Linux and on macOS |
//! | [`resolve`] | name lookup |
//! | [`process`] | proves that a process on this machine has exited |
//! | `tasks` | starts and ends the network's tasks |

pub mod process;
pub mod resolve;
pub(crate) mod sockets;
pub(super) mod tasks;
