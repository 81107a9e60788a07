//! The settings of a client.

use std::time::Duration;

use crate::engine::GroupId;
use crate::messages::Address;

/// The settings on which a client's decisions depend.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// The addresses of nodes, at least one. The first node that answers becomes the *host*: it serves the client.
    pub addresses: Vec<Address>,
    /// A connection is closed if the node has sent nothing for this long.
    pub silence_timeout: Duration,
    /// After this time without a connection, the client's session expires: the outcome of its pending calls is unknown,
    /// and its locks are lost.
    pub session_ttl: Duration,
    /// The client does not move to the leader, because it asks about its host.
    pub keeps_host: bool,
    /// The group to use; `None` for the main log.
    pub group: Option<GroupId>,
    /// While the application has more bytes of results than this to process, the client reads nothing from its host.
    pub max_unapplied_bytes: usize,
}
