//! The safety properties of Raft.
//!
//! | module | what it is |
//! |---|---|
//! | `election_safety`, `leader_append_only`, `log_matching`, `leader_completeness`, `state_machine_safety` | the five properties of figure 3 |
//! | `quorums`, `read_index` | only a majority of voters elects, commits, and confirms a read |
//! | `follower_progress` | a leader's record of its followers is consistent |
//! | `durability` | a node with damaged files does not start without entries that it had synced |

pub(super) mod durability;
pub(super) mod election_safety;
pub(super) mod follower_progress;
pub(super) mod leader_append_only;
pub(super) mod leader_completeness;
pub(super) mod log_matching;
pub(super) mod quorums;
pub(super) mod read_index;
pub(super) mod state_machine_safety;
