//! Tests of a [`Client`] whose nodes are played by the test. The simulator runs it with real nodes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::failover::CATCH_UP;
use super::{Client, ClientSettings, Connection, DialError, LinkEvent, LinkId, ReachedNode};
use crate::app_channel::{FailoverTargets, Proposal, Request, Status};
use crate::engine::{NodeId, Now};
use crate::messages::client::{ClientRead, ClientRequest, Reply, read_requests};
use crate::messages::{Address, Hello};
use crate::node::ClockReading;
use crate::state::command::{Command, CommandKind};
use crate::state::epoch;
use crate::state::membership::RECOVERY_SHIFT;

const NOW: ClockReading = ClockReading { uptime: Duration::ZERO, clock: Now { boottime_ns: 0, wall_ns: 0 } };

/// The node's end of a connection.
#[derive(Clone, Default)]
struct NodeEnd {
    requests: Rc<RefCell<Vec<u8>>>,
    replies: Rc<RefCell<VecDeque<Vec<u8>>>>,
}

impl NodeEnd {
    fn reply(&self, client: &mut Client<ClientEnd>, link: LinkId, replies: &[Reply<'_>]) {
        let mut frame = Vec::new();
        replies.iter().for_each(|reply| reply.put(&mut frame));
        self.replies.borrow_mut().push_back(frame);
        client.handle_link(NOW, link, LinkEvent::Received);
    }

    /// The session that the client has requested, which is 0 for a new one.
    fn requested_session(&self) -> Option<u64> {
        read_requests(&self.requests.borrow()).find_map(|request| match request.unwrap() {
            ClientRequest::Open { session, .. } => Some(session),
            _ => None,
        })
    }

    fn count_queries(&self) -> usize {
        let is_query =
            |request: &ClientRequest<'_>| matches!(request, ClientRequest::Ask { ask: ClientRead::Query { .. }, .. });
        read_requests(&self.requests.borrow()).map(Result::unwrap).filter(is_query).count()
    }

    fn count_commands(&self) -> usize {
        let is_command = |request: &ClientRequest<'_>| {
            matches!(request, ClientRequest::Propose { .. } | ClientRequest::ProposeUnchecked { .. })
        };
        read_requests(&self.requests.borrow()).map(Result::unwrap).filter(is_command).count()
    }
}

struct ClientEnd {
    node: NodeEnd,
    frame: Vec<u8>,
}

impl Connection for ClientEnd {
    fn put(&mut self, request: &ClientRequest<'_>) {
        request.put(&mut self.node.requests.borrow_mut());
    }

    fn unsent_bytes(&self) -> usize {
        0
    }

    fn flush(&mut self) -> Result<bool, String> {
        Ok(true)
    }

    fn next_answers(&mut self) -> Result<Option<&[u8]>, String> {
        let Some(frame) = self.node.replies.borrow_mut().pop_front() else { return Ok(None) };
        self.frame = frame;
        Ok(Some(&self.frame))
    }
}

/// Completes the client's current attempt to connect.
fn accept(client: &mut Client<ClientEnd>, id: NodeId) -> NodeEnd {
    accept_with(client, &Hello { from: id, ..Hello::default() })
}

fn accept_with(client: &mut Client<ClientEnd>, hello: &Hello) -> NodeEnd {
    let node = NodeEnd::default();
    let reached = ReachedNode::new(hello, None);
    client.handle_dialled(NOW, Ok((reached, ClientEnd { node: node.clone(), frame: Vec::new() })));
    node
}

fn opened(session: u64) -> Reply<'static> {
    Reply::Open { session, applied: session, payload_bytes_max: 1024, lineage: 0 }
}

fn new_client(addresses: Vec<Address>) -> Client<ClientEnd> {
    let settings = ClientSettings {
        addresses,
        silence_timeout: Duration::from_secs(5),
        session_ttl: Duration::from_secs(10),
        keeps_host: false,
        group: None,
        max_unapplied_bytes: usize::MAX,
    };
    Client::new(settings, 1, NOW)
}

/// Returns a client with the session 7 at a follower, which has requested that session from the leader too.
fn client_that_moves_to_the_leader() -> (Client<ClientEnd>, NodeEnd, NodeEnd) {
    let mut client = new_client(vec![Address::Tcp("follower".into())]);
    assert!(client.round(NOW, [], [], 0).is_some());
    let follower = accept(&mut client, 1);
    let leadership = Reply::Leadership { term: 2, leader: 2, address: "leader" };
    follower.reply(&mut client, LinkId::Host, &[opened(7), leadership]);
    assert_eq!(client.round(NOW, [], [], 0), Some(Address::Tcp("leader".into())));
    let leader = accept(&mut client, 2);
    (client, follower, leader)
}

fn propose(client: &mut Client<ClientEnd>) {
    let proposal = Proposal { token: 1, command: Command::of(CommandKind::Application, b"once"), deadline_ns: None };
    let _ = client.round(NOW, [proposal], [], 0);
}

#[test]
fn the_host_gets_no_command_after_the_next_host_has_ended_the_session_and_failed() {
    let (mut client, follower, leader) = client_that_moves_to_the_leader();
    // The client has not requested the session 9, so it closes the connection.
    leader.reply(&mut client, LinkId::NextHost, &[Reply::Expired, opened(9)]);
    propose(&mut client);
    assert_eq!((follower.count_commands(), leader.count_commands()), (0, 0));
}

#[test]
fn a_late_answer_about_an_expired_session_does_not_end_the_next_one() {
    let (mut client, follower, leader) = client_that_moves_to_the_leader();
    follower.reply(&mut client, LinkId::Host, &[Reply::Expired]);
    follower.reply(&mut client, LinkId::Host, &[opened(8)]);
    // Any frame, such as a keepalive, makes the client request its present session from the next host.
    leader.reply(&mut client, LinkId::NextHost, &[]);
    leader.reply(&mut client, LinkId::NextHost, &[Reply::Expired]);
    propose(&mut client);
    assert_eq!((client.session.id, follower.count_commands()), (8, 1));
}

fn node_of_cluster(lineage: u128, recoveries: u64) -> Hello {
    Hello { from: 1, lineage, incarnation: recoveries << RECOVERY_SHIFT, ..Hello::default() }
}

/// Returns a client that has had the session 7 in the cluster 100, and has lost its host.
fn disconnected_client(addresses: Vec<Address>) -> Client<ClientEnd> {
    let mut client = new_client(addresses);
    assert!(client.round(NOW, [], [], 0).is_some());
    accept_with(&mut client, &node_of_cluster(100, 0)).reply(&mut client, LinkId::Host, &[opened(7)]);
    client.handle_link(NOW, LinkId::Host, LinkEvent::Ended("closed".into()));
    client
}

/// Runs a round after any backoff, which must begin an attempt to connect.
fn dial(client: &mut Client<ClientEnd>) {
    let later = ClockReading { uptime: Duration::from_secs(60), ..NOW };
    assert!(client.round(later, [], [], 0).is_some());
}

fn session_requested_from(client: &mut Client<ClientEnd>, hello: &Hello) -> Option<u64> {
    dial(client);
    accept_with(client, hello).requested_session()
}

#[test]
fn m11_a_client_follows_a_restored_cluster_only_after_all_its_addresses_have_failed() {
    let mut client = disconnected_client(vec![Address::Tcp("one".into()), Address::Tcp("two".into())]);
    let restored = node_of_cluster(200, epoch::ADDED_BY_RESTORE);
    assert_eq!(session_requested_from(&mut client, &restored), None);
    dial(&mut client);
    client.handle_dialled(NOW, Err(DialError { reason: "refused".into(), is_misconfiguration: false }));
    assert_eq!(session_requested_from(&mut client, &restored), Some(0));
}

#[test]
fn m11_a_client_does_not_take_a_recovered_or_unformed_cluster_for_a_restored_one() {
    for address in [Address::Tcp("one".into()), Address::Unix("socket".into())] {
        let mut client = disconnected_client(vec![address]);
        for other in [node_of_cluster(200, 0), node_of_cluster(200, 1), node_of_cluster(0, 0)] {
            assert_eq!(session_requested_from(&mut client, &other), None);
        }
        assert_eq!(session_requested_from(&mut client, &node_of_cluster(100, 0)), Some(7));
    }
}

#[test]
fn m11_a_worker_follows_its_own_node_to_another_cluster_in_a_new_session() {
    for (lineage, expected) in [(100, Some(7)), (200, Some(0)), (0, None)] {
        let mut client = disconnected_client(vec![Address::Unix("socket".into())]);
        let targets = FailoverTargets { lineage: 100, member: 1, peers: Vec::new(), question: Vec::new() };
        assert!(client.round(NOW, [], [Request::EnableFailover(Arc::new(targets))], 0).is_some());
        assert_eq!(accept_with(&mut client, &node_of_cluster(lineage, 0)).requested_session(), expected);
    }
}

#[test]
fn m11_the_client_of_a_group_uses_only_the_cluster_of_its_home_from_its_start() {
    let mut client = new_client(vec![Address::Tcp("one".into())]);
    client.settings.group = Some(5);
    let home = Status { lineage: 100, ..Status::default() };
    client.learn_addresses(|| &home);
    assert_eq!(session_requested_from(&mut client, &node_of_cluster(200, 0)), None);
    assert_eq!(session_requested_from(&mut client, &node_of_cluster(100, 0)), Some(0));
}

#[test]
fn w2_a_stale_query_waits_until_the_next_host_has_all_that_the_last_one_has_answered() {
    let (mut client, follower, leader) = client_that_moves_to_the_leader();
    follower.reply(&mut client, LinkId::Host, &[Reply::Applied(9)]);
    leader.reply(&mut client, LinkId::NextHost, &[opened(7)]);
    let kind = CommandKind::Application;
    let query = Request::Query { token: 1, kind, is_stale: true, payload: Vec::new(), deadline_ns: None };
    let _ = client.round(NOW, [], [query], 0);
    assert_eq!(leader.count_queries(), 0);
    leader.reply(&mut client, LinkId::Host, &[Reply::Answered { call: CATCH_UP, index: 9, answer: &[] }]);
    let _ = client.round(NOW, [], [], 0);
    assert_eq!(leader.count_queries(), 1);
}
