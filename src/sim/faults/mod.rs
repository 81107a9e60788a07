//! How the faults of a plan begin and end.
//!
//! | module | what it is |
//! |---|---|
//! | `inject` | crashes, partitions, slow disks and the other common faults |
//! | `gray_failures` | machines that work in part, and an operator who trusts the status |
//! | `duplicates` | Raft messages that arrive again, long after their originals |
//! | `membership` | the members as the simulator knows them, and the faults that come with their changes |
//! | `addresses` | nodes that get other addresses, and find each other through their seed |
//! | `quorum_loss` | a majority that is lost permanently, and `aioraft recover` |
//! | `clones` | two clones of one node that different peers admit |
//! | `other_clusters` | a lost first disk, and an unrelated cluster at the addresses of clients |
//! | `damage` | synced data that is damaged on a minority of the machines |
//! | `damaged_snapshots` | damaged snapshots that running nodes must replace |
//! | `slow_moves` | groups that are slow to move while machines are shut down |

pub(super) mod addresses;
pub(super) mod clones;
mod damage;
mod damaged_snapshots;
mod duplicates;
pub(super) mod gray_failures;
mod inject;
pub(super) mod membership;
pub(super) mod other_clusters;
pub(super) mod quorum_loss;
mod slow_moves;
