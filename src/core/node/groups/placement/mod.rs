//! Where the replicas and the leaders of groups are, and how they move.
//!
//! | module | what it is |
//! |---|---|
//! | `maintenance` | at each tick, adapts the members of groups to the table, and spreads their leaders |
//! | `member_changes` | the next membership changes of a group |
//! | `arrival`, `leaving` | replicas that move to this node, and away from it |
//! | `load`, `leader_balancing` | the load of a replica; which leader moves to a node with less load |

pub(super) mod arrival;
pub(super) mod leader_balancing;
pub(super) mod leaving;
pub(super) mod load;
mod maintenance;
mod member_changes;
