//! Ids that storage, transport, engine and application share.

/// Identifies a node. An id is never reused in its cluster.
pub type NodeId = u64;

/// Identifies a Raft group. Several groups can share a listener and a log.
pub type GroupId = u64;

/// The group of which every node has a replica. Its state contains the cluster's members and the clients' sessions.
pub const MAIN_LOG: GroupId = 1;

/// A pseudo group id for Durable frames. In such a frame, a node reports to its peers up to which index its disk holds
/// a group's committed entries. With this id, the frame carries instead the number of the last durable write to the log
/// that all groups share. No group has this id.
pub const WHOLE_LOG: GroupId = 0;

/// Marks a Durable frame that carries no index, but the load of the groups that its sender leads. Nodes use it to
/// balance the leaders.
/// No group has this id.
pub const LED_GROUPS: GroupId = GroupId::MAX;

/// Marks a Durable frame that carries a [`GroupReport`](crate::messages::GroupReport).
pub const GROUP_REPORT: GroupId = GroupId::MAX - 1;

/// Identifies a pending call. The application chooses it, and does not reuse it while the call is pending.
pub type Token = u64;

/// Marks the tokens of calls that the driver, the node's main loop, makes itself.
pub const DRIVER_TOKEN: Token = 1 << 63;

/// A token with both of these bits belongs to a call that a node makes for a client, unless it is [`OWN_TOKEN`].
pub const CLIENT_TOKEN: Token = DRIVER_TOKEN | 1 << 62;

/// The token of internal calls, which a node makes without a request of an application, client or tool.
pub const OWN_TOKEN: Token = Token::MAX;

/// Whether the call with this token was made by the application or by a client. Such calls are answered only once the
/// application has applied the entry.
pub fn waits_for_application(token: Token) -> bool {
    token & DRIVER_TOKEN == 0 || token & CLIENT_TOKEN == CLIENT_TOKEN && token != OWN_TOKEN
}
