//! A command takes effect at most once, also while leaders fail (rules S1 to S4).

use super::*;

#[test]
fn a_proposal_on_any_node_is_applied_once_everywhere_and_resolved_where_it_was_made() {
    let mut world = TestCluster::led_by(1, 3);
    for id in 1..=3 {
        world.propose(id, 10 + id, format!("from {id}").as_bytes());
    }
    world.settle();
    world.tick(4);
    assert_eq!(world.agreed_payloads().len(), 3);
    for id in 1..=3 {
        assert_eq!(world.machine(id).resolved.keys().collect::<Vec<_>>(), [&(10 + id)]);
        assert!(!world.machine(id).engine.has_pending_calls());
    }
}

#[test]
fn s1_a_duplicate_in_the_log_is_skipped_everywhere() {
    let mut world = TestCluster::led_by(1, 3);
    world.propose(2, 1, b"x");
    world.poll(2);
    // The first attempt reaches the leader. Node 2 reconnects before it learns that, so it sends the command again.
    let (_, _, packet) = world.network.pop_front().unwrap();
    world.deliver(2, 1, packet);
    world.machine(2).engine.handle_connected(1);
    world.poll(2);
    // That duplicate is late, and reaches the next leader, which does not know of the first.
    let (_, _, duplicate) = world.network.pop_front().unwrap();
    world.settle();
    world.machine(1).engine.raw.transfer_leader(3);
    world.settle();
    world.deliver(2, 3, duplicate);
    world.tick(4);
    assert_eq!(world.agreed_payloads(), [b"x"]);
    for id in 1..=3 {
        assert_eq!(world.machine(id).engine.status().counters.duplicates_skipped, 1, "node {id}");
    }
    assert_eq!(world.machine(2).engine.status().counters.reproposals, 1);
}

#[test]
fn a_command_lost_with_the_leader_is_proposed_again_to_the_next() {
    let mut world = TestCluster::led_by(1, 3);
    // The leader appends it and dies before another node has it.
    world.isolate(1);
    world.propose(1, 7, b"on the old leader");
    world.settle();
    world.propose(2, 8, b"forwarded into the void");
    world.settle();
    world.machine(2).engine.handle_disconnected(1);
    world.machine(3).engine.handle_disconnected(1);
    world.elect(2);
    world.settle();
    assert_eq!(world.machine(2).resolved.len(), 1);
    assert!(world.machine(1).resolved.is_empty());
    world.heal();
    world.tick(4 * ELECTION_TICKS);
    assert_eq!(world.agreed_payloads(), [b"forwarded into the void".to_vec(), b"on the old leader".to_vec()]);
    assert_eq!(world.machine(1).resolved.len(), 1);
}

#[test]
fn a_command_that_the_old_leader_replicated_is_not_proposed_again() {
    let mut world = TestCluster::led_by(1, 3);
    world.propose(2, 7, b"x");
    world.poll(2);
    let (_, _, packet) = world.network.pop_front().unwrap();
    world.deliver(2, 1, packet);
    world.poll(1);
    // Node 2 gets the append, and the leader dies before the acknowledgement arrives.
    while let Some((from, to, packet)) = world.network.pop_front() {
        world.deliver(from, to, packet);
    }
    world.isolate(1);
    world.settle();
    world.elect(2);
    world.settle();
    let status = world.machine(2).engine.status();
    assert_eq!(world.machine(2).resolved.len(), 1);
    assert_eq!((status.counters.reproposals, status.counters.duplicates_skipped), (0, 0));
}

#[test]
fn s2_a_delayed_command_of_an_earlier_boot_is_skipped() {
    let mut world = TestCluster::led_by(1, 3);
    world.propose(2, 1, b"of the first boot");
    world.poll(2);
    let (_, _, late) = world.network.pop_front().unwrap();
    world.restart(2);
    world.tick(4);
    world.propose(2, 1, b"of the second boot");
    world.settle();
    world.deliver(2, 1, late);
    world.settle();
    world.tick(4);
    assert_eq!(world.agreed_payloads(), [b"of the second boot"]);
}

#[test]
fn s2_a_command_from_a_copied_directory_resolves_no_call_with_the_same_number() {
    let mut world = TestCluster::led_by(1, 1);
    let mut copied = Command::new(b"of the copy");
    copied.set_origin(1, 1, 1);
    copied.set_nonce(9);
    assert!(world.machine(1).engine.handle_forwarded(1, copied));
    world.propose(1, 7, b"of this node");
    world.poll(1);
    let now = world.now;
    let machine = world.machine(1);
    let written = machine.unsynced.back().unwrap().number;
    machine.engine.handle_persisted(written);
    assert!(matches!(machine.engine.poll(now), Err(Fault::Copied { .. })));
    let handed = machine.engine.next_application_step(1 << 16).unwrap();
    assert!(handed.is_none_or(|handed| matches!(handed, ApplicationStep::Apply(batch) if batch.entries.is_empty())));
    assert!(machine.resolved.is_empty());
}

#[test]
fn a_previous_leader_refuses_a_command_and_its_origin_finds_the_new_leader() {
    let mut world = TestCluster::led_by(1, 3);
    world.isolate(1);
    world.elect(2);
    // Node 1 still leads in its old term. Node 3 forwards to 2, which has just stepped down without a successor.
    world.propose(3, 5, b"x");
    world.poll(3);
    let (_, to, packet) = world.network.pop_front().unwrap();
    assert_eq!(to, 2);
    let term = world.machine(2).engine.status().term;
    world.machine(2).engine.raw.raft.become_follower(term + 1, raft::INVALID_ID);
    world.deliver(3, 2, packet);
    world.poll(2);
    assert!(world.network.iter().any(|(_, to, packet)| *to == 3 && matches!(packet, Packet::Reject(_))));
    world.heal();
    world.settle();
    world.tick(6 * ELECTION_TICKS);
    assert_eq!(world.agreed_payloads(), [b"x"]);
}

#[test]
fn s4_without_a_leader_a_deadline_says_not_committed() {
    let mut world = TestCluster::new(3);
    world.isolate(1);
    let deadline_ns = world.now.boottime_ns + 10;
    let engine = &mut world.machine(1).engine;
    engine.handle_proposal(3, Command::new(b""), deadline_ns);
    assert_eq!(engine.next_deadline_ns(), deadline_ns);
    world.now.boottime_ns = deadline_ns;
    world.poll(1);
    let [(3, Failure::TimedOutUnsent { reason })] = world.machine(1).failed.as_slice() else { panic!() };
    assert!(reason.contains("no leader"));
}

#[test]
fn a_timeout_on_an_isolated_leader_is_an_unknown_outcome_and_the_command_may_be_applied() {
    let mut world = TestCluster::led_by(1, 3);
    world.isolate(1);
    let deadline_ns = world.now.boottime_ns + 10;
    world.machine(1).engine.handle_proposal(3, Command::new(b"given up"), deadline_ns);
    world.settle();
    world.now.boottime_ns = deadline_ns;
    world.poll(1);
    assert_eq!(world.machine(1).failed, [(3, Failure::TimedOut)]);
    world.heal();
    world.tick(4);
    assert_eq!(world.agreed_payloads(), [b"given up"], "node 1 stayed leader and committed it after the timeout");
    assert!(world.machine(1).resolved.is_empty());
}

#[test]
fn every_node_killed_at_once_comes_back_with_everything_acknowledged() {
    let mut world = TestCluster::led_by(1, 3);
    for token in 0..100 {
        world.propose(1 + token % 3, token, &token.to_le_bytes());
    }
    world.settle();
    let acknowledged = world.machines.values().map(|machine| machine.resolved.len()).sum::<usize>();
    assert_eq!(acknowledged, 100);
    for id in 1..=3 {
        world.restart(id);
    }
    world.elect(2);
    world.tick(4);
    assert_eq!(world.agreed_payloads().len(), 100);
}

#[test]
fn a_node_that_was_down_catches_up() {
    let mut world = TestCluster::led_by(1, 3);
    world.isolate(3);
    for token in 0..500 {
        world.propose(1, token, &[7; 100]);
    }
    world.settle();
    world.heal();
    world.tick(4);
    assert_eq!(world.agreed_payloads().len(), 500);
}

#[test]
fn too_much_uncommitted_is_refused_and_proposed_again_later() {
    let mut world = TestCluster::led_by(1, 3);
    world.isolate(1);
    for token in 0..80 {
        world.propose(1, token, &vec![1; 1 << 20]);
    }
    world.settle();
    let status = world.machine(1).engine.status();
    assert!(status.last_index < 80, "the leader's log stays bounded: {}", status.last_index);
    world.heal();
    world.tick(2 * ELECTION_TICKS);
    world.tick(2 * ELECTION_TICKS);
    world.elect(1);
    world.tick(100);
    assert_eq!(world.agreed_payloads().len(), 80);
    assert_eq!(world.machine(1).resolved.len(), 80);
}
