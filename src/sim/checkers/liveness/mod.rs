//! The cluster makes progress.
//!
//! | module | what it is |
//! |---|---|
//! | `progress` | commands commit despite partial failures, and the status says correctly how many machines may stop |
//! | `recovery`, `overload` | the cluster recovers after the last fault, and after an overload |
//! | `stable_leader`, `stalls` | no needless election; leadership leaves a stalled application |
//! | `stops` | no node stops without a reason |

pub(super) mod overload;
pub(super) mod progress;
pub(super) mod recovery;
pub(super) mod stable_leader;
pub(super) mod stalls;
pub(super) mod stops;
