//! The operator's tools, behind the `aioraft` command.
//!
//! | module | what it is |
//! |---|---|
//! | `client` | `AdminClient`: requests to a running node |
//! | `log_rows` | the entries of a log, for `aioraft log` |
//! | `inspect`, `recover` | reads a data directory without a node, or makes its node the only member |
//! | `backups` | starts a new cluster from a backup, or reads one |

pub mod backups;
pub mod client;
pub mod inspect;
pub mod log_rows;
pub mod recover;
