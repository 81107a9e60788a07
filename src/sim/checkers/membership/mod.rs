//! Bootstrap, membership changes and recovery.
//!
//! | module | what it is |
//! |---|---|
//! | `members` | each node has the members that result from the log |
//! | `split_brain`, `clones` | empty disks bootstrap no second cluster; members report cloned nodes |
//! | `quorum_recovery`, `sessions` | `aioraft recover`, and clients' sessions after it |
//! | `policy`, `handover` | a cluster that chooses its voters follows its policy, and keeps its majorities |

pub(super) mod clones;
pub(super) mod handover;
pub(super) mod members;
pub(super) mod policy;
pub(super) mod quorum_recovery;
pub(super) mod sessions;
pub(super) mod split_brain;
