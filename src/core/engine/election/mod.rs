//! Leader election and leadership transfer. raft-rs runs the protocol; these modules decide when it starts.
//!
//! | module | what it is |
//! |---|---|
//! | `campaign` | election timeouts, pre-votes and campaigns |
//! | `fast_failover` | campaigns before the timeout if the leader's process has ended |
//! | `slow_votes` | waits longer for votes while disks are slow |
//! | `leadership_transfer`, `transfer_calls` | transfers leadership (Raft thesis 3.10); the calls that request it |
//! | `hung_disks`, `failed_replicas` | moves leadership away from a node whose disk hangs, or whose application has failed |
//! | `leader_state` | the state that only a leader has |

pub(super) mod campaign;
pub(super) mod failed_replicas;
mod fast_failover;
mod hung_disks;
pub(super) mod leader_state;
pub(super) mod leadership_transfer;
mod slow_votes;
mod transfer_calls;
