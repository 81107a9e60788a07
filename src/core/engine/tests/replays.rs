//! Checkpoints, checks of a replay, repairs, and entries that are skipped (rules E1 to E4).

use super::*;
use crate::engine::apply::replay_record::{ReplayRecord, Stop};

const CALL: Reader = Reader { token: 100, deadline_ns: u64::MAX };

fn with_commands(policy: SnapshotPolicy, payloads: &[&[u8]]) -> TestCluster {
    let mut world = TestCluster::with(3, policy);
    world.elect(1);
    for (token, payload) in (1..).zip(payloads) {
        world.propose(1, token, payload);
        world.settle();
    }
    world
}

fn payloads(machine: &Machine) -> Vec<&[u8]> {
    machine.applied.iter().map(|(_, payload, _)| payload.as_slice()).collect()
}

#[test]
fn e1_a_checkpoint_keeps_the_log_until_a_call_asks_for_a_snapshot() {
    let mut world = with_commands(ON_DEMAND, &[b"a", b"b"]);
    world.machine(1).engine.handle_checkpoint();
    world.tick(3);
    let status = world.machine(1).engine.status();
    assert_eq!((status.snapshot_index, status.first_index), (status.applied, BOOTSTRAP.0 + 1));
    assert!(!world.machine(1).engine.has_commands_to_replay());
    world.machine(1).engine.handle_snapshot_call(100, u64::MAX);
    world.tick(1);
    assert_eq!(world.machine(1).engine.status().first_index, status.applied + 1);
}

#[test]
fn e1_a_node_that_restarts_after_each_checkpoint_still_compacts_its_log() {
    let mut world = with_commands(SnapshotPolicy { entries: 10, ..ON_DEMAND }, &[]);
    for token in 1..=20 {
        world.propose(1, token, b"x");
        world.tick(3);
        world.machine(3).engine.handle_checkpoint();
        world.tick(3);
        world.restart(3);
    }
    assert!(world.machine(3).engine.status().first_index > 10);
}

#[test]
fn e2_a_replay_reaches_its_check_without_a_majority() {
    let mut world = with_commands(ON_DEMAND, &[b"a", b"b"]);
    let index = world.machine(3).engine.applied();
    world.machine(3).engine.handle_check(index, b"digests".to_vec(), false);
    world.settle();
    assert!(world.machine(3).state.hard_state.commit < index, "the commit index is saved at the next tick");
    world.restart(3);
    world.isolate(3);
    world.settle();
    assert_eq!(payloads(world.machine(3)), [b"a", b"b"]);
    assert_eq!(world.machine(3).engine.replay_record().check.as_ref().unwrap().digests, b"digests");
}

#[test]
fn e4_a_replay_reaches_the_entry_of_a_stop_without_a_majority() {
    let mut world = with_commands(ON_DEMAND, &[b"a", b"b"]);
    let index = world.machine(3).engine.applied();
    world.machine(3).engine.handle_application_stop(Stop::raised("apply", "OSError", index, index));
    world.settle();
    assert!(world.machine(3).state.hard_state.commit < index, "the commit index is saved at the next tick");
    world.restart(3);
    world.isolate(3);
    world.settle();
    assert_eq!(payloads(world.machine(3)), [b"a", b"b"]);
}

#[test]
fn e3_the_leader_takes_the_state_of_a_follower_on_the_order_of_a_third_node() {
    let mut world = with_commands(ON_DEMAND, &[b"a", b"b"]);
    world.machine(1).applied[0].1 = b"wrong".to_vec();
    world.machine(3).engine.handle_repair(CALL, Some(1), 2);
    world.tick(3);
    assert_eq!(world.machine(3).snapshots.len(), 1);
    world.propose(1, 9, b"c");
    world.settle();
    assert_eq!(payloads(world.machine(1)), [b"a", b"b", b"c"]);
    world.restart(1);
    world.tick(4 * ELECTION_TICKS);
    assert_eq!(payloads(world.machine(1)), [b"a", b"b", b"c"], "the state is durable");
}

#[test]
fn e3_a_node_goes_on_with_its_own_state_if_the_source_sends_none() {
    let mut world = with_commands(ON_DEMAND, &[b"a"]);
    world.machine(2).captures_stalled = true;
    let call = Reader { deadline_ns: world.now.boottime_ns + 5 * TICK_NS, ..CALL };
    world.machine(1).engine.handle_repair(call, Some(3), 2);
    world.settle();
    world.propose(1, 9, b"b");
    world.tick(ELECTION_TICKS);
    assert!(matches!(world.machine(1).failed[..], [(100, Failure::ChangeTimedOut { .. })]));
    assert_eq!(payloads(world.machine(3)), [b"a"]);
    world.tick(3 * ELECTION_TICKS);
    assert_eq!(payloads(world.machine(3)), [b"a", b"b"]);
}

#[test]
fn e3_a_repair_fails_at_once_if_the_snapshot_of_its_source_fails() {
    let mut world = with_commands(ON_DEMAND, &[b"a"]);
    world.machine(2).captures_stalled = true;
    world.machine(1).engine.handle_repair(CALL, Some(3), 2);
    world.tick(2);
    let index = world.machine(2).captured[0].index;
    world.machine(2).engine.handle_captured(index, Err("it is corrupt".into()));
    world.propose(1, 9, b"b");
    world.tick(2);
    assert!(matches!(world.machine(1).failed[..], [(100, Failure::Refused { .. })]));
    assert_eq!(payloads(world.machine(3)), [b"a", b"b"]);
}

#[test]
fn e3_opposite_repairs_do_not_wait_for_each_other() {
    let mut world = with_commands(ON_DEMAND, &[b"a"]);
    world.machine(1).engine.handle_repair(CALL, None, 2);
    world.machine(2).engine.handle_repair(CALL, None, 1);
    world.propose(1, 9, b"b");
    world.tick(2);
    assert!(matches!(world.machine(1).failed[..], [(100, Failure::Refused { .. })]));
    assert_eq!(world.agreed_payloads(), [b"a", b"b"]);
}

/// On the order of node 1, node 3 has stored the state of node 2. Its application has not restored that yet.
fn before_restore() -> TestCluster {
    let mut world = with_commands(ON_DEMAND, &[b"a"]);
    world.machine(2).applied[0].1 = b"2".to_vec();
    world.machine(3).application_stalled = true;
    world.machine(1).engine.handle_repair(CALL, Some(3), 2);
    world.tick(5 * ELECTION_TICKS);
    assert!(recorded_snapshot(&world.machine(3).state).is_some());
    world
}

#[test]
fn e3_a_repair_ends_only_after_the_restore() {
    let mut world = before_restore();
    assert_eq!(world.machine(1).snapshots, []);
    world.machine(3).application_stalled = false;
    world.tick(2);
    assert_eq!(world.machines[&1].snapshots, [(CALL.token, world.machines[&3].restored[0])]);
}

#[test]
fn e3_a_resent_order_gets_its_lost_answer_again() {
    let mut world = before_restore();
    world.machine(3).application_stalled = false;
    (0..2).for_each(|_| world.poll(3));
    world.network.clear();
    world.tick(2 * ELECTION_TICKS);
    assert_eq!((world.machine(1).snapshots.len(), world.machine(3).restored.len()), (1, 1));
}

#[test]
fn e3_a_restore_answers_only_a_later_order_with_the_same_source() {
    for (source, restores, state) in [(2, 1, b"2"), (1, 2, b"a")] {
        let mut world = before_restore();
        world.machine(1).engine.handle_repair(Reader { token: 101, ..CALL }, Some(3), source);
        world.settle();
        world.machine(3).application_stalled = false;
        world.tick(2 * ELECTION_TICKS);
        assert!(matches!(world.machine(1).snapshots[..], [(101, _)]));
        assert_eq!(world.machine(3).restored.len(), restores);
        assert_eq!(payloads(world.machine(3)), [state]);
    }
}

#[test]
fn e3_a_restart_finishes_the_restore_of_a_durable_state_with_the_same_index() {
    let mut world = before_restore();
    let name = recorded_snapshot(&world.machine(3).state).unwrap();
    world.restart_with(3, Some((name.index, name.term)));
    world.poll(3);
    assert_eq!(world.machine(3).restored, [name.index]);
}

#[test]
fn e4_an_entry_that_is_passed_over_is_not_applied_and_leaves_the_log() {
    let mut world = with_commands(SnapshotPolicy { trail: 1000, ..ON_DEMAND }, &[b"a", b"poison", b"c"]);
    let machine = world.machine(3);
    let index = machine.applied[1].0;
    machine.state.records.extend([ReplayRecord { skips: vec![index], ..ReplayRecord::default() }.as_stored()]);
    world.restart(3);
    world.tick(ELECTION_TICKS);
    assert_eq!(payloads(world.machine(3)), [b"a", b"c"]);
    assert!(world.machine(3).engine.status().first_index > index);
}
