//! From which index a new replica serves stale reads (rule C14).

use super::*;
use crate::engine::NOT_CAUGHT_UP;
use crate::engine::apply::replay_record::ReplayRecord;

/// Returns a cluster in which node 3 has only its first write, and the others have committed three commands.
fn with_new_replica() -> TestCluster {
    let mut world = TestCluster::with(3, ON_DEMAND);
    world.machine(3).unsynced.push_back(PersistRequest::bootstrap(BOOTSTRAP));
    world.sync(3);
    world.isolate(3);
    world.elect(1);
    write(&mut world, 1..4);
    world
}

fn write(world: &mut TestCluster, tokens: std::ops::Range<Token>) {
    for token in tokens {
        world.propose(1, token, b"x");
        world.settle();
    }
}

fn readable_from(world: &mut TestCluster, id: NodeId) -> u64 {
    world.machine(id).engine.readable_from()
}

#[test]
fn c14_a_replica_is_readable_from_the_commit_index_that_it_has_caught_up_with() {
    let mut world = with_new_replica();
    assert_eq!((readable_from(&mut world, 1), readable_from(&mut world, 3)), (BOOTSTRAP.0 + 1, NOT_CAUGHT_UP));
    let commit = world.machine(1).engine.applied();
    world.heal();
    world.tick(ELECTION_TICKS);
    write(&mut world, 4..6);
    assert_eq!(readable_from(&mut world, 3), commit);
}

#[test]
fn c14_an_old_snapshot_is_not_enough_even_after_a_restart() {
    let mut world = with_new_replica();
    world.machine(1).engine.handle_snapshot_call(100, u64::MAX);
    world.tick(3);
    write(&mut world, 4..6);
    world.heal();
    let mut held = Vec::new();
    for _ in 0..ELECTION_TICKS / 2 {
        world.tick_holding_snapshots(3, &mut held);
    }
    world.isolate(3);
    for (from, to, packet) in held {
        world.deliver_anyway(from, to, packet);
    }
    world.settle();
    assert_eq!((world.machine(3).applied.len(), readable_from(&mut world, 3)), (3, NOT_CAUGHT_UP));
    world.restart(3);
    assert_eq!(readable_from(&mut world, 3), NOT_CAUGHT_UP);
    world.heal();
    world.tick(2 * ELECTION_TICKS);
    assert_eq!(readable_from(&mut world, 3), world.machine(1).engine.applied());
}

#[test]
fn c14_a_restarted_replica_reaches_its_index_without_a_quorum() {
    let mut world = with_new_replica();
    world.heal();
    world.tick(ELECTION_TICKS);
    let index = readable_from(&mut world, 3);
    world.isolate(3);
    // The node is killed before it has stored its commit index.
    world.machine(3).state.hard_state.commit = BOOTSTRAP.0;
    world.restart(3);
    assert_eq!((readable_from(&mut world, 3), world.machine(3).engine.applied()), (index, index));
}

#[test]
fn c14_a_read_barrier_shows_that_a_replica_with_a_complete_log_has_caught_up() {
    let mut world = with_new_replica();
    world.heal();
    world.tick(ELECTION_TICKS);
    let record = ReplayRecord { readable_from: NOT_CAUGHT_UP, ..ReplayRecord::default() };
    world.machine(3).state.records.extend([record.as_stored()]);
    world.restart(3);
    world.tick(ELECTION_TICKS);
    world.read(3, 100);
    world.settle();
    assert_eq!(readable_from(&mut world, 3), world.machine(1).engine.applied());
}

#[test]
fn c14_a_log_without_the_record_is_readable_at_once() {
    let mut world = with_new_replica();
    world.isolate(2);
    world.machine(2).state.records.clear();
    world.restart(2);
    assert_eq!(readable_from(&mut world, 2), 0);
}
