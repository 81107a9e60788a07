//! Multi-Raft, as far as it concerns one engine. [`crate::node::groups`] runs a node's groups.
//!
//! | module | what it is |
//! |---|---|
//! | `group_table` | which groups exist, and on which members; part of the main log's state |
//! | `placement` | keeps new groups off the voters that are down |
//! | `hibernation` | stops the ticks and heartbeats of an idle group |

pub mod group_table;
pub(super) mod hibernation;
mod placement;
