//! A member that has missed entries gets those, and not a snapshot (rules P6, A5).

use std::ops::Range;

use raft::eraftpb::MessageType;

use super::*;
use crate::engine::apply::replay_record::ReplayRecord;
use crate::storage::Retention;

const PAYLOAD: [u8; 1000] = [7; 1000];
const COMPACTING: SnapshotPolicy = SnapshotPolicy { entries: 4, ..ON_DEMAND };
const KEEPING: SnapshotPolicy = SnapshotPolicy { catch_up_entries: 1000, ..COMPACTING };

fn write(world: &mut TestCluster, tokens: Range<Token>) {
    for token in tokens {
        world.propose(1, token, &PAYLOAD);
        world.tick(2);
    }
}

/// Node 1 leads, and node 3 misses 20 commands.
fn with_absence(mut world: TestCluster) -> TestCluster {
    world.elect(1);
    write(&mut world, 0..6);
    world.isolate(3);
    [1, 2].into_iter().for_each(|id| world.machine(id).engine.handle_disconnected(3));
    write(&mut world, 6..26);
    world
}

fn durable(policy: SnapshotPolicy, state_bytes: u64) -> TestCluster {
    let mut world = TestCluster::with(3, policy);
    for machine in world.machines.values_mut() {
        machine.engine.admit_application(true).unwrap();
        machine.engine.handle_durable_state_size(state_bytes);
    }
    with_absence(world)
}

fn retaining(policy: SnapshotPolicy, bytes: u64) -> TestCluster {
    with_absence(TestCluster::retaining(3, policy, Some(Retention { bytes, ..Retention::UNLIMITED })))
}

/// Lets node 3 catch up, and returns whether it has needed a snapshot.
fn needs_snapshot(world: &mut TestCluster) -> bool {
    world.heal();
    world.tick(2 * ELECTION_TICKS);
    assert!(world.agreed_payloads().len() >= 25);
    !world.machine(3).restored.is_empty()
}

fn longest_log(world: &TestCluster) -> u64 {
    world.machines.values().map(|it| it.state.last_index - it.state.truncated.0).max().unwrap()
}

fn restart_leader(world: &mut TestCluster, change: impl FnOnce(&mut ReplayRecord)) {
    let state = &mut world.machine(1).state;
    let mut record = ReplayRecord::read(state, 0);
    change(&mut record);
    state.records.extend([record.as_stored()]);
    world.restart(1);
    world.elect(1);
}

#[test]
fn p6_each_node_keeps_the_missed_entries_until_the_member_has_them() {
    for leader in [1, 2] {
        let mut world = durable(KEEPING, 30_000);
        world.machine(1).engine.raw.transfer_leader(leader);
        world.tick(2);
        assert_eq!(world.machine(1).leadership.leader, Some(leader));
        write(&mut world, 26..31);
        assert!(!needs_snapshot(&mut world));
        world.tick(30 * ELECTION_TICKS);
        assert!(longest_log(&world) <= 4);
    }
}

#[test]
fn p6_a_restarted_node_keeps_them_even_if_it_takes_a_snapshot_before_its_first_tick() {
    let mut world = durable(KEEPING, u64::MAX);
    let machine = world.machine(2);
    let (begin, position) = (machine.state.truncated, (machine.engine.applied(), machine.leadership.term));
    world.start_again(2, Some(position));
    world.machine(2).engine.admit_application(true).unwrap();
    world.machine(2).engine.handle_disconnected(3);
    (100..110).for_each(|token| {
        world.propose(1, token, &PAYLOAD);
        world.machine(1).engine.handle_tick();
        world.settle();
    });
    assert!(recorded_snapshot(&world.machine(2).state).unwrap().index > position.0);
    assert_eq!(world.machine(2).state.truncated, begin);
}

#[test]
fn p6_a_follower_keeps_them_if_the_leader_fails_as_the_member_returns() {
    let mut world = durable(KEEPING, u64::MAX);
    world.heal();
    world.isolate(1);
    world.elect(2);
    assert!(!needs_snapshot(&mut world));
}

#[test]
fn a_compaction_within_the_trail_of_a_snapshot_does_not_forget_its_receiver() {
    let mut world = with_absence(TestCluster::with(3, SnapshotPolicy { trail: 10, ..COMPACTING }));
    let mut held = Vec::new();
    world.heal();
    for token in 26..60 {
        (0..3).for_each(|_| world.tick_holding_snapshots(3, &mut held));
        world.propose(1, token, &PAYLOAD);
    }
    held.into_iter().for_each(|(from, to, packet)| world.deliver(from, to, packet));
    assert!(needs_snapshot(&mut world));
    assert_eq!(world.machine(3).restored.len(), 1);
}

#[test]
fn p6_a5_a_member_that_has_missed_a_repair_gets_a_snapshot_from_its_source_or_its_target() {
    for (target, source) in [(1, 2), (2, 1)] {
        let worlds = [durable(KEEPING, u64::MAX), retaining(COMPACTING, u64::MAX), retaining(COMPACTING, u64::MAX)];
        for (mut world, restarts) in worlds.into_iter().zip([false, false, true]) {
            world.machine(target).engine.handle_repair(Reader { token: 99, deadline_ns: u64::MAX }, None, source);
            world.tick(5);
            if restarts {
                restart_leader(&mut world, |_| ());
            }
            assert!(needs_snapshot(&mut world), "{target} from {source}");
        }
    }
}

#[test]
fn p6_a_follower_keeps_them_as_long_as_there_is_no_leader() {
    let mut world = durable(KEEPING, u64::MAX);
    let begin = world.machine(2).state.truncated;
    world.isolate(1);
    world.machine(2).engine.handle_connected(3);
    world.tick(40 * ELECTION_TICKS);
    assert_eq!(world.machine(2).state.truncated, begin);
}

#[test]
fn p6_a_follower_that_notices_the_absence_late_keeps_them_too() {
    let mut world = TestCluster::with(3, SnapshotPolicy { trail: 5, ..KEEPING });
    world.machines.values_mut().for_each(|it| it.engine.admit_application(true).unwrap());
    world.elect(1);
    write(&mut world, 0..10);
    world.isolate(3);
    write(&mut world, 10..14);
    world.machine(2).engine.handle_disconnected(3);
    write(&mut world, 14..30);
    assert!(world.machines[&2].state.truncated.0 <= world.machines[&3].state.last_index);
}

#[test]
fn a5_a_skip_that_an_older_release_has_recorded_counts_too() {
    let mut world = retaining(ON_DEMAND, u64::MAX);
    restart_leader(&mut world, |record| (record.skips, record.catch_up_floor) = (vec![15], None));
    world.machine(2).applied.retain(|entry| entry.0 != 15);
    assert!(needs_snapshot(&mut world));
}

#[test]
fn p6_the_size_of_the_state_and_each_limit_end_that() {
    for (policy, state_bytes) in [
        (KEEPING, 15_000),
        (SnapshotPolicy { bytes: 15_000, ..KEEPING }, u64::MAX),
        (SnapshotPolicy { log_bytes: 15_000, ..KEEPING }, u64::MAX),
        (SnapshotPolicy { catch_up_entries: 15, ..KEEPING }, u64::MAX),
        (COMPACTING, u64::MAX),
    ] {
        let mut world = durable(policy, state_bytes);
        assert!(longest_log(&world) <= 4 && needs_snapshot(&mut world), "{policy:?}");
    }
}

#[test]
fn p6_the_limits_hold_between_two_snapshots() {
    for (policy, state_bytes) in [(KEEPING, 25_000), (SnapshotPolicy { catch_up_entries: 25, ..KEEPING }, u64::MAX)] {
        let mut world = durable(policy, state_bytes);
        world.machines.values_mut().for_each(|machine| machine.captures_stalled = true);
        assert!(longest_log(&world) >= 20);
        write(&mut world, 26..33);
        assert!(longest_log(&world) < 12, "{policy:?}");
    }
}

#[test]
fn p6_a_requested_snapshot_and_a_full_disk_compact_the_log_at_once() {
    let causes: [fn(&mut Engine); 2] = [|it| it.handle_snapshot_call(99, u64::MAX), Engine::handle_low_disk_space];
    for (cause, later_commands) in causes.into_iter().flat_map(|cause| (0..4).map(move |count| (cause, count))) {
        let mut world = durable(KEEPING, u64::MAX);
        write(&mut world, 26..26 + later_commands);
        cause(&mut world.machine(1).engine);
        world.tick(2);
        assert!(needs_snapshot(&mut world));
    }
}

#[test]
fn a5_a_follower_gets_retained_entries_even_from_a_restarted_leader() {
    let mut world = retaining(COMPACTING, u64::MAX);
    restart_leader(&mut world, |_| ());
    assert!(longest_log(&world) <= 5 && !needs_snapshot(&mut world));
    assert!(world.machine(3).engine.has_whole_log());
}

#[test]
fn a5_retained_entries_replace_the_uncommitted_ones_of_a_previous_leader() {
    let mut world = TestCluster::retaining(3, COMPACTING, Some(Retention::UNLIMITED));
    world.elect(3);
    world.propose(3, 0, b"committed");
    world.tick(2);
    world.isolate(3);
    (1..5).for_each(|token| world.propose(3, token, b"lost"));
    world.settle();
    world.restart(3);
    world.machine(3).restored.clear();
    world.elect(1);
    write(&mut world, 0..26);
    restart_leader(&mut world, |_| ());
    assert!(!needs_snapshot(&mut world));
    assert_eq!(world.agreed_payloads().len(), 27);
}

#[test]
fn a5_a_follower_gets_a_snapshot_if_the_entries_are_too_many_or_gone() {
    assert!(needs_snapshot(&mut retaining(SnapshotPolicy { log_bytes: 10_000, ..COMPACTING }, u64::MAX)));
    assert!(needs_snapshot(&mut retaining(COMPACTING, 10_000)));
}

#[test]
fn a5_no_follower_gets_a_skipped_entry_after_any_number_of_restarts() {
    for restarts in 0..3 {
        let mut world = retaining(COMPACTING, u64::MAX);
        world.machine(1).captures_stalled = true;
        world.propose(1, 99, b"poison");
        world.tick(2);
        let index = world.machine(1).resolved[&99];
        restart_leader(&mut world, |record| record.skips.push(index));
        (0..restarts).for_each(|_| restart_leader(&mut world, |_| ()));
        world.machine(2).applied.retain(|entry| entry.0 != index);
        assert!(needs_snapshot(&mut world));
    }
}

#[test]
fn a5_no_follower_gets_a_failed_upgrade_or_what_an_older_release_may_have_skipped() {
    let fail_upgrade = |record: &mut ReplayRecord| {
        record.versions.decide(15, false);
        record.versions.note_failure(15);
    };
    let changes: [fn(&mut ReplayRecord); 3] = [fail_upgrade, |it| it.skips.push(15), |it| it.catch_up_floor = None];
    for change in changes {
        let mut world = retaining(COMPACTING, u64::MAX);
        restart_leader(&mut world, change);
        assert!(needs_snapshot(&mut world));
    }
}

#[test]
fn a5_a_member_without_entries_gets_a_snapshot() {
    let mut world = TestCluster::retaining(3, COMPACTING, Some(Retention::UNLIMITED));
    world.isolate(3);
    world.elect(1);
    write(&mut world, 0..26);
    assert!(needs_snapshot(&mut world));
}

#[test]
fn a5_an_append_that_contradicts_the_committed_entries_does_not_search_the_retained_ones() {
    let mut world = retaining(COMPACTING, 10_000);
    let engine = &mut world.machine(2).engine;
    let (term, index) = (engine.status().term, engine.applied());
    let mut append = Message { from: 1, to: 2, term, index, log_term: term - 1, ..Default::default() };
    append.set_msg_type(MessageType::MsgAppend);
    assert_eq!(engine.handle_message(1, append), Err(DropReason::Field));
}
