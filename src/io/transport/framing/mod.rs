//! Reads and writes the frames of a connection. Their format is in [`crate::messages::wire`].
//!
//! | module | what it is |
//! |---|---|
//! | `frames`, `read_buffer` | reads one frame at a time, or as many as have arrived |
//! | `backlog` | bytes that a socket has not taken yet |

pub(super) mod backlog;
pub(super) mod frames;
pub(super) mod read_buffer;
