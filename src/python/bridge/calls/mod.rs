//! The bookkeeping of a node's or client's calls.
//!
//! | module | what it is |
//! |---|---|
//! | `pending`, `slab` | the calls that wait for the driver, by their tokens |
//! | `proposal_options` | how Python wants a command proposed: its kind, key and fence |
//! | `outbox` | batches the proposals, and the reads, that are made together |
//! | `cursor_waiters`, `leadership` | calls that wait for an applied index; the leadership as the application sees it |
//! | `fresh_entries` | the entries that were just applied, for the readers of `commits()` |
//! | `routes_and_leases` | where a group's calls go, the numbers of claims, and the margins of leases |
//! | `stats` | counts and times calls |

pub mod cursor_waiters;
pub mod fresh_entries;
pub mod leadership;
pub mod outbox;
pub mod pending;
pub mod proposal_options;
pub mod routes_and_leases;
pub mod slab;
pub mod stats;
