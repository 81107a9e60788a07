//! The list of a cluster's clients, which a node sends to operators' tools.

use prost::Message;

use crate::engine::NodeId;
use crate::messages::admin::take_fitting;

/// The sessions of clients, in the state that the answering node has applied. Clients that are connected to this node
/// come first.
#[derive(Clone, PartialEq, Message)]
pub struct ClientList {
    /// As many sessions as fit into an answer.
    #[prost(message, repeated, tag = "1")]
    pub clients: Vec<ListedClient>,
    /// Whether sessions were left out.
    #[prost(bool, tag = "2")]
    pub is_truncated: bool,
}

/// The session of a client.
#[derive(Clone, PartialEq, Message)]
pub struct ListedClient {
    /// The session's id; 0 for a client that is connected to a group without one.
    #[prost(fixed64, tag = "1")]
    pub session: NodeId,
    /// Time since a node last reported the client as connected. It is measured in cluster time.
    #[prost(uint64, tag = "2")]
    pub silent_ns: u64,
    /// The client's connection, if it is connected to the answering node.
    #[prost(message, optional, tag = "3")]
    pub connection: Option<ClientConnection>,
    /// The session's group, as "kind/name"; `None` for the main log.
    #[prost(string, optional, tag = "4")]
    pub group: Option<String>,
}

/// The connection of a client to the answering node.
#[derive(Clone, PartialEq, Message)]
pub struct ClientConnection {
    /// The client's address, such as "10.0.0.5:41234"; or "process 4711" if it uses the node's Unix socket.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Time since the client connected.
    #[prost(uint64, tag = "2")]
    pub connected_ns: u64,
    /// Time since the client's last command or read. Its requests about locks do not count.
    #[prost(uint64, tag = "3")]
    pub idle_ns: u64,
}

impl ClientList {
    /// A list with as many of `clients` as fit into an answer. Clients with a session come first, and among them those
    /// that are connected to this node.
    pub fn new(mut clients: Vec<ListedClient>) -> Self {
        clients.sort_by_key(|client| (client.session == 0, client.connection.is_none(), client.session));
        let count = clients.len();
        let clients = take_fitting(clients);
        Self { is_truncated: clients.len() < count, clients }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::admin::{Answer, Response, encode_response};

    #[test]
    fn a_long_list_is_truncated_and_connected_clients_come_first() {
        let connection =
            |address: &str| Some(ClientConnection { address: address.into(), connected_ns: 9, idle_ns: 5 });
        let other = |session| ListedClient { session, silent_ns: 1 << 40, connection: None, group: None };
        let own = ListedClient { connection: connection("[::1]:7400"), ..other(u64::MAX) };
        let few = ClientList::new(vec![other(1), own.clone()]);
        assert_eq!((few.clients, few.is_truncated), (vec![own.clone(), other(1)], false));
        let all = ClientList::new((0..1 << 16).map(other).chain([own.clone()]).collect());
        assert!(all.clients.len() > 5000 && all.is_truncated && all.clients[0] == own);
        encode_response(&Response { number: 1, answer: Some(Answer::Clients(all)) }).unwrap();
    }
}
