//! Upgrades without downtime: of aioraft itself, and of the application's state machine.
//!
//! | module | what it is |
//! |---|---|
//! | `feature_level` | which entries and formats each release of aioraft can read |
//! | `versions` | the versions of the state machine, and the entries that upgrade it |
//! | `ballot`, `outcomes` | the rules by which replicas agree on whether an upgrade has succeeded; the engine's use of them |
//! | `attempts` | moves the application past an upgrade entry |
//! | `snapshots` | keeps a snapshot available while an upgrade is undecided |

pub(super) mod attempts;
pub mod ballot;
pub mod feature_level;
pub(super) mod outcomes;
mod snapshots;
pub mod versions;
