//! The replicated state.
//!
//! | module | what it is |
//! |---|---|
//! | `replica_agreement` | all replicas have the same state at the same index |
//! | `groups` | the same for the groups other than the main log, and for their creation and removal |
//! | `backups` | a backup has everything that was applied before its request |
//! | `monotonic_time`, `time_pace` | cluster time never decreases, and is neither early nor late |

pub(super) mod backups;
pub(super) mod groups;
pub(super) mod monotonic_time;
pub(super) mod replica_agreement;
pub(super) mod time_pace;
