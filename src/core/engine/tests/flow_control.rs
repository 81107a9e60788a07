//! A leader sends a follower its missing entries about once, at any rate of reads (rule P7).

use raft::eraftpb::MessageType;

use super::*;

const PAYLOAD: [u8; 1000] = [7; 1000];
const MISSED: usize = 30;

/// Node 1 leads, and node 3 has reconnected after it missed commands. An append holds three of them.
fn with_returning_follower() -> TestCluster {
    let mut world = TestCluster::led_by(1, 3);
    world.machine(1).engine.raw.raft.max_msg_size = 3500;
    world.isolate(3);
    world.machine(1).engine.handle_disconnected(3);
    for token in 0..MISSED as Token {
        world.propose(1, token, &PAYLOAD);
        world.settle();
    }
    world.heal();
    world
}

/// What the link to node 3 has carried.
#[derive(Default)]
struct Traffic {
    entries: usize,
    most_entries_in_flight: usize,
    /// The step in which node 3 had applied all commands.
    caught_up_at: Option<usize>,
}

/// The time that a packet takes to reach node 3, and the length of a run. The leader serves a read in each step.
const DELAY_STEPS: usize = 20;
const STEPS: usize = 20 * DELAY_STEPS;

fn entries_in(packet: &Packet) -> usize {
    match packet {
        Packet::Raft(message) if message.get_msg_type() == MessageType::MsgAppend => message.entries.len(),
        _ => 0,
    }
}

/// Runs the cluster without ticks. Of the appends to node 3 and their responses, the one at `lost` is dropped.
fn catch_up_during_reads(world: &mut TestCluster, lost: Option<usize>) -> Traffic {
    let mut traffic = Traffic::default();
    let mut in_flight = VecDeque::new();
    let mut positions = 0..;
    for step in 0..STEPS {
        world.now.boottime_ns += TICK_NS;
        world.read(1, 1000 + step as Token);
        for id in 1..=3 {
            world.poll(id);
            world.sync(id);
            world.poll(id);
        }
        for (from, to, packet) in std::mem::take(&mut world.network) {
            let is_replication = matches!(&packet, Packet::Raft(message)
                if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgAppendResponse));
            if is_replication && (from == 3 || to == 3) && positions.next() == lost {
                continue;
            }
            if to == 3 {
                traffic.entries += entries_in(&packet);
                in_flight.push_back((step + DELAY_STEPS, from, packet));
            } else {
                world.deliver(from, to, packet);
            }
        }
        let entries = in_flight.iter().map(|(.., packet)| entries_in(packet)).sum();
        traffic.most_entries_in_flight = traffic.most_entries_in_flight.max(entries);
        while in_flight.front().is_some_and(|(arrival, ..)| *arrival <= step) {
            let (_, from, packet) = in_flight.pop_front().unwrap();
            world.deliver(from, 3, packet);
        }
        if world.machine(3).applied.len() == world.machine(1).applied.len() {
            traffic.caught_up_at = Some(step);
            break;
        }
    }
    traffic
}

#[test]
fn p7_reads_do_not_make_the_leader_resend_a_probe() {
    let mut world = with_returning_follower();
    let traffic = catch_up_during_reads(&mut world, None);
    assert_eq!(world.agreed_payloads().len(), MISSED);
    assert_eq!(traffic.entries, MISSED);
}

#[test]
fn p7_reads_do_not_widen_the_window() {
    let mut world = with_returning_follower();
    world.machine(1).engine.raw.raft.adjust_max_inflight_msgs(3, 2);
    let traffic = catch_up_during_reads(&mut world, None);
    assert_eq!(world.agreed_payloads().len(), MISSED);
    assert_eq!((traffic.entries, traffic.most_entries_in_flight), (MISSED, 2 * 3));
}

#[test]
fn p7_any_lost_message_costs_three_round_trips_at_most() {
    for window in [2, 256] {
        let steps_with = |lost| {
            let mut world = with_returning_follower();
            world.machine(1).engine.raw.raft.adjust_max_inflight_msgs(3, window);
            catch_up_during_reads(&mut world, lost).caught_up_at.expect("node 3 catches up")
        };
        let limit = steps_with(None) + 3 * (DELAY_STEPS + 4);
        for lost in 0..80 {
            let steps = steps_with(Some(lost));
            assert!(steps <= limit, "window {window}, message {lost}: {steps} steps, but the limit is {limit}");
        }
    }
}

#[test]
fn p7_a_paused_follower_still_confirms_reads_and_keeps_its_leader_in_office() {
    let mut world = with_returning_follower();
    world.isolate(2);
    // Node 3 drops appends, so the leader's probe stays unanswered.
    world.machine(3).engine.set_log_capacity(LogCapacity::Full);
    world.tick(3 * ELECTION_TICKS);
    world.read(1, 77);
    world.settle();
    assert!(world.machine(3).applied.is_empty());
    assert_eq!(world.machine(1).barriers.len(), 1);
}

#[test]
fn p7_a_probe_has_entries_only_if_the_rejection_before_it_names_a_common_entry() {
    for (is_common, expected) in [(true, 1), (false, 0)] {
        let mut world = TestCluster::led_by(2, 3);
        world.isolate(3);
        for token in 0..2 {
            world.propose(2, token, &PAYLOAD);
            world.settle();
        }
        world.machine(2).engine.handle_transfer(9, Some(1), u64::MAX);
        world.settle();
        let engine = &mut world.machine(1).engine;
        engine.raw.raft.max_msg_size = 1;
        let status = engine.status();
        let rejection = Message {
            msg_type: MessageType::MsgAppendResponse as i32,
            from: 3,
            to: 1,
            term: status.term,
            index: status.last_index - 1,
            reject: true,
            reject_hint: status.last_index - 2,
            log_term: if is_common { status.term - 1 } else { BOOTSTRAP.1 },
            ..Default::default()
        };
        engine.handle_message(3, rejection).unwrap();
        world.poll(1);
        let probes = world.network.iter().map(|(_, to, packet)| (*to, entries_in(packet)));
        assert_eq!(probes.collect::<Vec<_>>(), [(3, expected)]);
    }
}

#[test]
fn p7_a_late_rejection_does_not_resend_entries_that_are_in_flight() {
    let mut world = TestCluster::led_by(1, 3);
    let status = world.machine(1).engine.status();
    world.propose(1, 1, &PAYLOAD);
    world.poll(1);
    let rejection = Message {
        msg_type: MessageType::MsgAppendResponse as i32,
        from: 3,
        to: 1,
        term: status.term,
        index: status.last_index + 1,
        reject: true,
        reject_hint: status.last_index,
        log_term: status.term,
        ..Default::default()
    };
    world.machine(1).engine.handle_message(3, rejection).unwrap();
    world.poll(1);
    let appends = world.network.iter().filter(|(_, to, _)| *to == 3).map(|(.., packet)| entries_in(packet));
    assert_eq!(appends.collect::<Vec<_>>(), [1, 0]);
}

#[test]
fn p7_a_late_acknowledgement_does_not_end_the_probing_of_a_replica_that_was_added_again() {
    let mut world = with_returning_follower();
    let follower = world.machine(3).engine.status();
    let engine = &mut world.machine(1).engine;
    // This is what raft-rs does when a node is added: it probes with the last entry.
    let progress = raft::Progress::new(engine.status().last_index, engine.raw.raft.max_inflight);
    *engine.raw.raft.mut_prs().get_mut(3).unwrap() = raft::Progress { recent_active: true, ..progress };
    engine.raw.raft.send_append(3);
    let acknowledgement = Message {
        msg_type: MessageType::MsgAppendResponse as i32,
        from: 3,
        to: 1,
        term: follower.term,
        index: follower.last_index,
        ..Default::default()
    };
    engine.handle_message(3, acknowledgement).unwrap();
    let traffic = catch_up_during_reads(&mut world, None);
    assert_eq!(world.agreed_payloads().len(), MISSED);
    world.poll(1);
    let resent = world.network.iter().map(|(.., packet)| entries_in(packet)).sum::<usize>();
    assert_eq!((traffic.entries, resent), (MISSED + 1, 0));
}

/// Node 1 changes its route to node 3, and proposes a third command. Returns the appends on the old connection.
fn change_route(world: &mut TestCluster) -> VecDeque<(NodeId, NodeId, Packet)> {
    for token in 0..2 {
        world.propose(1, token, &PAYLOAD);
        world.poll(1);
    }
    let (delayed, others) = std::mem::take(&mut world.network).into_iter().partition(|(_, to, _)| *to == 3);
    world.network = others;
    world.machine(1).engine.handle_rerouted(3);
    world.propose(1, 2, &PAYLOAD);
    delayed
}

#[test]
fn p7_appends_on_a_new_connection_wait_while_those_on_the_old_one_arrive() {
    let mut world = TestCluster::led_by(1, 3);
    let delayed = change_route(&mut world);
    assert_eq!(delayed.len(), 2);
    for (arrived, (from, to, append)) in delayed.into_iter().enumerate() {
        world.tick(ELECTION_TICKS - 1);
        assert_eq!(world.machine(3).applied.len(), arrived, "an entry was sent again");
        world.deliver(from, to, append);
        world.settle();
    }
    assert_eq!(world.agreed_payloads().len(), 3);
}

#[test]
fn p7_held_appends_resume_if_the_old_connection_ends_or_stays_silent() {
    for has_ended in [true, false] {
        let mut world = TestCluster::led_by(1, 3);
        change_route(&mut world);
        if has_ended {
            world.machine(1).engine.handle_connected(3);
        }
        world.tick(if has_ended { 2 } else { ELECTION_TICKS });
        assert_eq!(world.agreed_payloads().len(), 3);
    }
}

#[test]
fn p7_rejections_of_appends_on_an_old_connection_do_not_resend_the_window() {
    for is_held in [false, true] {
        let mut world = TestCluster::led_by(1, 3);
        for token in 0..6 {
            world.propose(1, token, &PAYLOAD);
            world.poll(1);
        }
        let (window, others): (VecDeque<_>, _) =
            std::mem::take(&mut world.network).into_iter().partition(|(_, to, _)| *to == 3);
        world.network = others;
        if is_held {
            world.machine(1).engine.handle_rerouted(3);
        }
        let Some((.., Packet::Raft(stale))) = window.back() else { panic!("no append") };
        let stale = stale.clone();
        for (from, to, append) in window {
            for packet in [Packet::Raft(stale.clone()), append] {
                world.deliver(from, to, packet);
                world.poll(3);
                world.sync(3);
                world.poll(3);
                while let Some(at) = world.network.iter().position(|(from, ..)| *from == 3) {
                    let (from, to, response) = world.network.remove(at).unwrap();
                    world.deliver(from, to, response);
                }
                world.poll(1);
            }
        }
        let resent = world.network.iter().filter(|(_, to, _)| *to == 3).map(|(.., packet)| entries_in(packet));
        assert_eq!(resent.sum::<usize>(), 0);
        world.propose(1, 6, &PAYLOAD);
        world.tick(2);
        assert_eq!(world.agreed_payloads().len(), 7);
    }
}
