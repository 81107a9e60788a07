//! Tests of clients with whole nodes.

use super::*;
use crate::driver::client::{self, Address, ClientDialer};
use crate::driver::faults::InjectedFaults;

fn client(members: &BTreeMap<u64, String>) -> TestNode {
    let options = client::ClientOptions {
        addresses: members.values().cloned().map(Address::Tcp).collect(),
        dialling: ClientDialer::new("test".into(), None),
        session_ttl: DEADLINE,
        keeps_host: false,
        max_unapplied_bytes: 1 << 20,
        group: None,
        dispatch: tracing::Dispatch::none(),
    };
    TestNode::with_spawner(|application| client::spawn(options, application).unwrap())
}

/// Runs the applications of the client and of all nodes until `done`.
fn run_all_until(
    hosts: &mut BTreeMap<u64, TestNode>,
    client: &mut TestNode,
    what: &str,
    done: impl Fn(&TestNode) -> bool,
) {
    let deadline = Instant::now() + DEADLINE;
    while !done(client) {
        hosts.values_mut().for_each(TestNode::drain);
        // Only the client ends this wait early. The nodes' applications run in this loop too, so the timeout is short.
        let _ = client.woken.recv_timeout(Duration::from_millis(1));
        client.drain();
        assert!(Instant::now() < deadline, "never: {what}; failed: {:?}", client.failed);
    }
}

/// Ends the leader with `end_leader` while a client has many pending proposals. The client may be connected to the
/// leader or to another node.
fn check_client_survives_leader_loss(end_leader: impl FnOnce(&InjectedFaults, u64, TestNode)) {
    let (sockets, members) = sockets(3);
    let faults = InjectedFaults::new(1);
    let start = |(socket, id)| {
        let options =
            NodeOptions { faults: Some(faults.clone()), ..options(id, &members, Listen::Socket(socket), None) };
        (id, TestNode::start(options))
    };
    let mut hosts = sockets.into_iter().zip(1..).map(start).collect::<BTreeMap<_, _>>();
    let mut client = client(&members);
    run_all_until(&mut hosts, &mut client, "a session", |client| client.listening);
    let propose = |client: &TestNode, tokens: std::ops::Range<u64>| {
        tokens.for_each(|token| client.propose(token, &token.to_be_bytes()));
    };
    propose(&client, 0..500);
    run_all_until(&mut hosts, &mut client, "some results", |client| client.resolved.len() >= 100);
    run_all_until(&mut hosts, &mut client, "a leader", |client| client.leadership.leader.is_some());
    let leader = client.leadership.leader.unwrap();
    propose(&client, 500..1000);
    end_leader(&faults, leader, hosts.remove(&leader).unwrap());
    propose(&client, 1000..1500);
    run_all_until(&mut hosts, &mut client, "all results", |client| client.resolved.len() == 1500);
    assert_eq!(client.failed, BTreeMap::new());
    for host in hosts.values_mut() {
        host.until("applied", |host| host.applied.len() >= 1500);
        let mut applied = host.applied.iter().map(|(_, payload)| payload.clone()).collect::<Vec<_>>();
        applied.sort();
        assert!(applied.into_iter().eq((0..1500_u64).map(|token| token.to_be_bytes().to_vec())));
    }
    client.spawned.app_channel.inbox.request(Request::Close { drain: DEADLINE });
    run_all_until(&mut hosts, &mut client, "its end", |client| client.stopped.is_some());
    assert_eq!(client.stopped, Some(None));
}

#[test]
fn s1_what_a_client_proposes_is_applied_once_though_the_leader_closes() {
    check_client_survives_leader_loss(|_, _, leader| assert_eq!(leader.close(), None));
}

#[test]
fn s1_what_a_client_proposes_is_applied_once_though_the_leader_crashes() {
    check_client_survives_leader_loss(|faults, id, mut leader| {
        faults.crash(id);
        leader.spawned.app_channel.inbox.wake_driver();
        leader.until("crashed", |host| host.stopped.is_some());
    });
}
