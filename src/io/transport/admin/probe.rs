//! Finds out whether a node runs at an address, and to which cluster it belongs. A probe is only a handshake: it sends
//! no request.

use std::sync::atomic::AtomicBool;

use super::client::{ConnectError, ToolCall};
use crate::messages::handshake::{RefusalCode, Role};

/// What is at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probed {
    /// No program, or one that is no aioraft node.
    NoNode,
    /// A node of a cluster with another name.
    OtherName,
    /// A node of a cluster with this name. `lineage` identifies its cluster, and is 0 if it has none yet.
    Node {
        /// The node's ID.
        id: u64,
        /// The identity of the data directory of one of its cluster's initial members.
        lineage: u128,
    },
    /// Something that may be a node, but has not shown its cluster, for this reason.
    Unverified(String),
}

impl ToolCall {
    /// Probes the address. The call's own request is not used.
    pub fn probe(&self, is_cancelled: &AtomicBool) -> Probed {
        // `admin_from` does not restrict joining nodes and clients. With TLS, the certificate must allow the role.
        let roles = match self.tls {
            None => &[Role::Join][..],
            Some(_) => &[Role::Admin, Role::Client, Role::Join][..],
        };
        let mut first_refusal = None;
        for role in roles {
            let error = match self.connect_as(*role, is_cancelled) {
                Ok((_, hello)) => return Probed::Node { id: hello.from, lineage: hello.lineage },
                Err(error) => error,
            };
            match error {
                ConnectError::NoNode(_) if first_refusal.is_none() => return Probed::NoNode,
                ConnectError::Refused(refusal) if refusal.code == RefusalCode::Cluster => return Probed::OtherName,
                ConnectError::Refused(refusal) => first_refusal = first_refusal.or(Some(refusal.reason)),
                other => return Probed::Unverified(first_refusal.unwrap_or_else(|| other.to_string())),
            }
        }
        Probed::Unverified(first_refusal.unwrap_or_default())
    }
}
