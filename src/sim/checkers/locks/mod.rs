//! Locks, timers and shards.
//!
//! | module | what it is |
//! |---|---|
//! | `mutual_exclusion` | a lock has one holder, and fencing tokens grow |
//! | `fences` | a fenced command is not applied after its lock was granted again |
//! | `group_moves` | a lock survives the move of its group |
//! | `shards` | every process is present, and runs its part of the shards |

pub(super) mod fences;
pub(super) mod group_moves;
pub(super) mod mutual_exclusion;
pub(super) mod shards;
