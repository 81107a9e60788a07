//! Tests of a [`Client`] whose nodes are played by the test. The simulator runs it with real nodes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::{Client, ClientSettings, Connection, LinkEvent, LinkId, ReachedNode};
use crate::app_channel::Proposal;
use crate::engine::{NodeId, Now};
use crate::messages::client::{ClientRequest, Reply, read_requests};
use crate::messages::{Address, Hello};
use crate::node::ClockReading;
use crate::state::command::{Command, CommandKind};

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
    let node = NodeEnd::default();
    let reached = ReachedNode::new(&Hello { from: id, ..Hello::default() }, None);
    client.handle_dialled(NOW, Ok((reached, ClientEnd { node: node.clone(), frame: Vec::new() })));
    node
}

fn opened(session: u64) -> Reply<'static> {
    Reply::Open { session, applied: session, payload_bytes_max: 1024 }
}

/// Returns a client with the session 7 at a follower, which has requested that session from the leader too.
fn client_that_moves_to_the_leader() -> (Client<ClientEnd>, NodeEnd, NodeEnd) {
    let settings = ClientSettings {
        addresses: vec![Address::Tcp("follower".into())],
        silence_timeout: Duration::from_secs(5),
        session_ttl: Duration::from_secs(10),
        keeps_host: false,
        group: None,
        max_unapplied_bytes: usize::MAX,
    };
    let mut client = Client::new(settings, 1, NOW);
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
