//! The state of all groups, for the node's own decisions and for operators.
//!
//! | module | what it is |
//! |---|---|
//! | `reports` | what nodes report to each other about their replicas |
//! | `health` | the verdict on all groups, from these reports |
//! | `list`, `locks` | the groups, and the holders of locks in them, as operators see them |

pub(in crate::node) mod health;
mod list;
mod locks;
pub(super) mod reports;
