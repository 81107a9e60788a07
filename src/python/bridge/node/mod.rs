//! [`handle::DriverHandle`], the class behind `aioraft.Node` and `aioraft.Client`. A call goes to the driver through
//! `handle`, and its answer comes back through `completions`.
//!
//! | module | what it is |
//! |---|---|
//! | `handle` | the class and its methods: checks a call, creates its future, and sends it to the driver |
//! | `completions` | applies entries and resolves futures on the loop's thread, in bounded slices |
//! | `state` | all mutable state of a handle |
//! | `lifecycle` | connects a handle to its event loop, and stops it |
//! | `groups` | `Groups`: the Raft groups that a node runs besides the main log |
//! | `claims` | `Claims`: locks, elections and timers |
//! | `status`, `metrics` | the results of `status()` and `metrics()` |

pub mod claims;
pub mod completions;
pub mod groups;
pub mod handle;
mod lifecycle;
pub mod metrics;
pub mod state;
pub mod status;
