//! The logic on the application's side of a node or client, which runs on its event loop. The Python package and the
//! simulated applications both call it.
//!
//! | file | what it decides |
//! |---|---|
//! | `claim_numbers` | the numbers of claims, and which claims the next replica of a group must release |
//! | [`lease`] | how long a holder relies on its lock, and when it renews it |
//! | `group_routes` | whether calls to a group go to this node's replica, or to a host |
//! | [`shards`] | which shards a process takes, and which it gives up |

mod claim_numbers;
mod group_routes;
pub mod lease;
pub mod shards;

pub use self::claim_numbers::ClaimNumbers;
pub use self::group_routes::{GroupRoutes, ReplicaChange, Route};
