//! Serves the *application* of each group: its state machine and its callers, on Python's event loop.
//!
//! | module | what it is |
//! |---|---|
//! | `added_machine` | members that lack the state machine |
//! | `calls` | handles the application's calls, and delivers entries to it |
//! | `channels` | the queues to and from the applications, and the status in them |
//! | `last_checkpoints` | the snapshots that a closing node takes |
//! | `versions` | which versions of the state machine the members know |

mod added_machine;
mod calls;
pub mod channels;
pub(super) mod last_checkpoints;
pub(super) mod versions;
