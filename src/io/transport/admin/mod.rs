//! The protocol between operators' tools and nodes. Its messages are in [`crate::messages::admin`].
//!
//! | module | what it is |
//! |---|---|
//! | [`client`], `group_list` | the tool's side |
//! | [`download`], `group_downloads` | how a tool downloads a backup, and the groups in it |
//! | [`log`] | how a tool reads the entries of a node's log |
//! | [`probe`] | how a tool finds out what runs at an address |
//! | `service` | the node's side |

pub mod client;
pub mod download;
mod group_downloads;
mod group_list;
pub mod log;
pub mod probe;
pub(super) mod service;
