//! Rule S4: when a node gives up a proposal, it reports "not committed" only if the command cannot take effect.

use super::*;

fn refusal_of(boot: u64, number: u64) -> Rejection {
    Rejection { boot, numbers: vec![number], reason: "not the leader".into(), advice: RetryAdvice::Later }
}

#[test]
fn s4_a_refusal_of_an_earlier_boots_proposal_says_nothing_of_this_boots() {
    let mut world = TestCluster::led_by(1, 3);
    world.restart(2);
    world.tick(4);
    world.isolate(3);
    let deadline_ns = world.now.boottime_ns + 10;
    world.machine(2).engine.handle_proposal(7, Command::new(b"x"), deadline_ns);
    world.poll(2);
    let (_, _, forwarded) = world.network.pop_front().unwrap();
    assert!(matches!(&forwarded, Packet::Forward(command) if command.header().boot == 2));
    // The refusal is for proposal 1 of node 2's first boot. The pending proposal of its second boot has number 1, too.
    world.machine(2).engine.handle_rejection(1, &refusal_of(1, 1));
    world.now.boottime_ns = deadline_ns;
    world.poll(2);
    assert_eq!(world.machine(2).failed, [(7, Failure::TimedOut)]);
    world.deliver(2, 1, forwarded);
    world.settle();
    world.tick(2);
    assert_eq!(world.machine(1).applied.len(), 1, "it was committed after all");
}

#[test]
fn s4_a_late_refusal_of_another_node_leaves_the_attempt_in_flight_alone() {
    let mut world = TestCluster::led_by(1, 3);
    world.propose(3, 7, b"x");
    world.poll(3);
    world.network.clear();
    world.machine(1).engine.raw.transfer_leader(2);
    world.settle();
    assert_eq!(world.machine(3).leadership.leader, Some(2));
    // The new term caused another attempt, which was applied. The next proposal goes to node 2, but the refusal of it
    // below comes from the old leader.
    assert_eq!(world.machine(3).resolved.len(), 1);
    world.propose(3, 8, b"y");
    world.poll(3);
    let in_flight = world.network.len();
    let before = world.machine(3).engine.status().counters.reproposals;
    world.machine(3).engine.handle_rejection(1, &refusal_of(1, 2));
    world.machine(3).engine.handle_tick();
    world.poll(3);
    assert_eq!(world.network.len(), in_flight, "sent once, and not refused by the node that it was sent to");
    assert_eq!(world.machine(3).engine.status().counters.reproposals, before);
    world.settle();
    world.tick(4);
    assert_eq!(world.agreed_payloads().len(), 2);
    assert_eq!(world.machine(1).engine.status().counters.duplicates_skipped, 0);
}

#[test]
fn s4_a_command_that_the_leader_could_not_append_is_not_committed() {
    let mut world = TestCluster::led_by(1, 3);
    // During a transfer to a node that cannot be reached, the leader takes no proposals.
    world.blocked_links.extend([(1, 3), (3, 1)]);
    world.machine(1).engine.raw.transfer_leader(3);
    let deadline_ns = world.now.boottime_ns + 10;
    world.machine(1).engine.handle_proposal(7, Command::new(b"x"), deadline_ns);
    world.settle();
    assert_eq!(world.machine(1).engine.status().pending_proposals, 1);
    world.now.boottime_ns = deadline_ns;
    world.poll(1);
    let failed = &world.machine(1).failed;
    assert!(matches!(failed[..], [(7, Failure::TimedOutUnsent { .. })]), "{failed:?}");
    world.heal();
    world.tick(4 * ELECTION_TICKS);
    assert!(world.agreed_payloads().is_empty());
}

#[test]
fn a_refused_proposal_waits_for_a_tick_or_for_the_next_leader() {
    let mut world = TestCluster::led_by(1, 3);
    let refused = |world: &mut TestCluster, number| {
        world.propose(3, number, b"x");
        world.poll(3);
        assert!(world.network.pop_back().is_some());
        world.machine(3).engine.handle_rejection(1, &refusal_of(1, number));
        world.settle();
        assert_eq!(world.machine(3).engine.status().pending_proposals, 1, "it is not sent again at once");
    };
    refused(&mut world, 1);
    world.machine(3).engine.handle_tick();
    world.settle();
    assert_eq!(world.machine(3).resolved.len(), 1);
    refused(&mut world, 2);
    world.machine(1).engine.raw.transfer_leader(2);
    world.settle();
    assert_eq!(world.machine(3).resolved.len(), 2, "no tick has passed");
}

/// The number of commands that nodes forward during `ticks`.
fn count_forwarded(world: &mut TestCluster, ticks: usize) -> usize {
    let mut count = 0;
    for _ in 0..ticks {
        world.now.boottime_ns += 25_000_000;
        for machine in world.machines.values_mut() {
            machine.engine.handle_tick();
        }
        loop {
            for id in world.members.clone() {
                world.poll(id);
                if !world.machine(id).disk_stalled {
                    world.sync(id);
                    world.poll(id);
                }
            }
            if world.network.is_empty() {
                break;
            }
            for (from, to, packet) in std::mem::take(&mut world.network) {
                count += usize::from(matches!(packet, Packet::Forward(_)));
                world.deliver(from, to, packet);
            }
        }
    }
    count
}

#[test]
fn a_command_too_long_for_the_leader_fails_at_once_and_others_continue() {
    let long = vec![7; (1 << 20) + 1];
    let ended = |world: &mut TestCluster| {
        let failed = std::mem::take(&mut world.machine(3).failed);
        let [(7, Failure::TooLong { reason })] = failed.as_slice() else { panic!("{failed:?}") };
        assert!(reason.contains("max_entry_bytes"), "{reason}");
        assert_eq!(world.machine(3).resolved.len(), 1, "the next one does not wait for it");
        assert_eq!(world.machine(3).engine.status().pending_proposals, 0);
    };
    // The leader refuses it.
    let mut world = TestCluster::led_by(1, 3);
    world.propose(3, 7, &long);
    world.propose(3, 8, b"short");
    world.settle();
    ended(&mut world);
    // The follower knows the leader's limit.
    let mut world = TestCluster::led_by(1, 3);
    world.machine(3).engine.set_entry_limit(1 << 21);
    world.machine(3).engine.handle_entry_limit(1, 1 << 20);
    world.propose(3, 7, &long);
    world.propose(3, 8, b"short");
    assert_eq!(count_forwarded(&mut world, 1), 1, "it is not even sent");
    ended(&mut world);
}

#[test]
fn a_leader_without_capacity_is_sent_a_command_again_when_it_reports_capacity() {
    let mut world = TestCluster::led_by(1, 3);
    for id in [2, 3] {
        world.machine(id).disk_stalled = true;
    }
    world.propose(1, 1, &vec![7; 64 << 20]);
    world.settle();
    world.propose(3, 1, b"one");
    assert_eq!(count_forwarded(&mut world, ELECTION_TICKS - 2), 1);
    assert!(world.machine(1).engine.status().uncommitted_refusals > 0);
    world.propose(3, 2, b"another");
    assert_eq!(count_forwarded(&mut world, 1), 0, "a new command is held back, too");
    for id in [2, 3] {
        world.machine(id).disk_stalled = false;
    }
    assert_eq!(count_forwarded(&mut world, 40), 2, "both are sent once the leader has room");
    assert_eq!(world.machine(3).resolved.len(), 2);
    assert_eq!(world.agreed_payloads().len(), 3);
}
