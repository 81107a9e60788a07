//! The node's main loop: events in, a poll of each engine that has work, and outputs out. Start with `round`.
//!
//! | module | what it is |
//! |---|---|
//! | `round` | the order of the steps in which the driver and the simulator run a node |
//! | `network_events` | handles messages and changes of connections |
//! | `poll` | polls the engine of a group, and carries out its effects |
//! | `output` | what the environment does for a node, and what a node asks its network |
//! | `ticks` | when the engines' clocks tick, and how long a node may sleep |
//! | `internal_calls` | when a node retries a call of its own that has failed |
//! | `snapshot_cleanup` | when the files of unused snapshots are removed |
//! | `damaged_snapshots` | passes reports about the files of snapshots to their engines |
//! | `open_spans` | when the tracing spans of elections and membership changes begin and end |

mod damaged_snapshots;
pub(super) mod internal_calls;
mod network_events;
pub(super) mod open_spans;
pub mod output;
pub(super) mod poll;
pub mod round;
pub(super) mod snapshot_cleanup;
pub(super) mod ticks;
