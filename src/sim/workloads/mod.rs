//! The simulated applications, and the calls that they make.
//!
//! | module | what it is |
//! |---|---|
//! | `application`, `application_state` | applies entries as Python code would; its state and snapshots |
//! | `objects` | its state machine: registers, counters and queues |
//! | `callers` | proposals and reads |
//! | `locks` | locks, timers and shards |
//! | `groups` | calls to Raft groups other than the main log |
//! | `leadership_transfers` | calls for leadership transfers |
//! | `replays` | checks of replays, checkpoints and repairs |
//! | `guest` | a user's state machine in the simulator: `aioraft.testing.Simulation` |

pub(super) mod application;
pub(super) mod application_state;
pub(super) mod callers;
pub(super) mod groups;
pub mod guest;
pub(super) mod leadership_transfers;
pub(super) mod locks;
pub(super) mod objects;
pub(super) mod replays;
