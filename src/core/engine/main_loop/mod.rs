//! The engine's main loop around raft-rs: input, Readies, and the effects that result. Start with `poll` and `ready`.
//!
//! | module | what it is |
//! |---|---|
//! | `poll` | does the work that is due, and says when to poll again |
//! | `ready` | handles one Ready: writes, sends, answers reads and applies |
//! | `peer_events` | steps the messages of peers into raft-rs |
//! | `effects` | what a poll returns to the node |
//! | `pending_calls`, `deadlines` | the application's pending calls, and their timeouts |
//! | `startup` | the engine's settings, and its state from the log and the snapshot |
//! | `status`, `inspect` | indexes and counters for the node's status, and for the simulator's checkers |

pub(super) mod deadlines;
pub(super) mod effects;
#[cfg(feature = "sim")]
pub(super) mod inspect;
mod peer_events;
pub(super) mod pending_calls;
mod poll;
pub(super) mod ready;
pub(super) mod startup;
pub(super) mod status;
