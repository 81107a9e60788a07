//! Resources are bounded, and work is not wasted.
//!
//! | module | what it is |
//! |---|---|
//! | `memory` | sessions, queues and caches |
//! | `entries`, `catch_up` | the entries that a command costs, and the bytes that a catch-up costs |
//! | `idle` | idle groups cost nothing |
//! | `log_bytes`, `log_budget` | the length of one log, and of all logs of a node |

pub(super) mod catch_up;
pub(super) mod entries;
pub(super) mod idle;
pub(super) mod log_budget;
pub(super) mod log_bytes;
pub(super) mod memory;
