//! Tests with nodes whose addresses change.

use super::*;

/// Closes the nodes, and restarts them at new addresses. Each node gets all new addresses in its list of members.
fn restart_at_new_addresses(
    hosts: BTreeMap<u64, TestNode>,
    dir: &Path,
    metadata: Option<&Metadata>,
) -> BTreeMap<u64, TestNode> {
    let ids = hosts.keys().copied().collect::<Vec<_>>();
    hosts.into_values().for_each(|host| assert_eq!(host.close(), None));
    let (sockets, members) = sockets(ids.len() as u64);
    let members = ids.iter().copied().zip(members.into_values()).collect::<BTreeMap<_, _>>();
    let start = |(id, socket)| {
        let options = options(id, &members, Listen::Socket(socket), Some(dir));
        (id, TestNode::start(NodeOptions { metadata: metadata.cloned(), ..options }))
    };
    ids.into_iter().zip(sockets).map(start).collect()
}

#[test]
fn a_cluster_continues_when_all_addresses_in_its_log_change_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (mut hosts, _) = cluster(3, Some(dir.path()));
    hosts[&1].propose(1, b"x");
    all_apply(&mut hosts, 1);
    // When a node sets metadata, its address is written to the log too.
    let metadata = Metadata::from([("zone".into(), "a".into())]);
    let mut hosts = restart_at_new_addresses(hosts, dir.path(), Some(&metadata));
    for host in hosts.values_mut() {
        host.until("known", |host| {
            let status = host.spawned.app_channel.status.lock();
            status.peers.iter().all(|peer| peer.metadata == metadata)
        });
    }
    let mut hosts = restart_at_new_addresses(hosts, dir.path(), Some(&metadata));
    hosts[&1].propose(2, b"y");
    all_apply(&mut hosts, 2);
}

#[test]
fn a_voter_that_was_away_while_all_others_were_replaced_finds_them_in_its_list() {
    let dir = tempfile::tempdir().unwrap();
    let (mut hosts, members) = cluster(3, Some(dir.path()));
    hosts[&1].propose(1, b"x");
    all_apply(&mut hosts, 1);
    assert_eq!(hosts.remove(&1).unwrap().close(), None);
    let (sockets, new) = sockets(2);
    let mut listed = BTreeMap::from([(1, members[&1].clone())]);
    for ((id, replaced), (socket, address)) in [(4, 2), (5, 3)].into_iter().zip(sockets.into_iter().zip(new.values())) {
        let known = [(id, address.clone())].into_iter().chain(members.clone()).chain(listed.clone()).collect();
        hosts.insert(id, TestNode::start(options(id, &known, Listen::Socket(socket), Some(dir.path()))));
        listed.insert(id, address.clone());
        let asked = if hosts.contains_key(&2) { 3 } else { 4 };
        let host = hosts.get_mut(&asked).unwrap();
        host.change(10 + id, vec![learner(id, address)]);
        host.change(20 + id, vec![Change::Promote(id), Change::Remove(replaced)]);
        hosts.get_mut(&replaced).unwrap().until("removed", |host| host.stopped.is_some());
        hosts.remove(&replaced);
    }
    // No other node knows the new address of node 1. Node 1's log knows only nodes 2 and 3, which were removed.
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    listed.insert(1, socket.local_addr().unwrap().to_string());
    hosts.insert(1, TestNode::start(options(1, &listed, Listen::Socket(socket), Some(dir.path()))));
    hosts[&1].propose(2, b"y");
    all_apply(&mut hosts, 2);
}

#[test]
fn errors_say_which_addresses_were_tried_and_how_the_list_differs() {
    let dir = tempfile::tempdir().unwrap();
    let (mut hosts, members) = cluster(3, Some(dir.path()));
    let (unused, elsewhere) = sockets(1);
    drop(unused);
    hosts
        .get_mut(&1)
        .unwrap()
        .change(1, vec![Change::Update { id: 2, identity: 0, address: members[&2].clone(), metadata: None }]);
    all_apply(&mut hosts, 0);
    hosts.into_values().for_each(|host| assert_eq!(host.close(), None));
    let mut listed = members.clone();
    listed.insert(2, elsewhere[&1].clone());
    let listen = Listen::Address(members[&1].clone());
    let mut one = TestNode::start(options(1, &listed, listen, Some(dir.path())));
    let tried = [&elsewhere[&1], &members[&2]].map(|address| format!("connecting to {address} failed"));
    let difference = format!("members= says {}, and the cluster knows {}", elsewhere[&1], members[&2]);
    one.until("said", |host| {
        let status = host.spawned.app_channel.status.lock();
        let trouble = status.peers.iter().find(|peer| peer.id == 2).and_then(|peer| peer.trouble.clone());
        trouble.is_some_and(|trouble| tried.iter().chain([&difference]).all(|part| trouble.contains(part)))
    });
}
