//! Rules C1 and C5: which entries the application gets, and when its calls end.

use super::*;

fn read_applied_indexes(world: &mut TestCluster, id: NodeId, after: u64) -> (Vec<u64>, u64) {
    let (entries, through) = world.machine(id).engine.read_applied(after, u64::MAX).unwrap().unwrap();
    (entries.iter().map(|applied| applied.index).collect(), through)
}

#[test]
fn c5_a_range_never_shows_what_the_application_has_not_applied() {
    let mut world = TestCluster::led_by(1, 3);
    world.propose(1, 1, b"seen");
    world.settle();
    let seen = world.machine(1).resolved[&1];
    world.machine(1).application_stalled = true;
    world.propose(1, 2, b"committed, and on its way");
    world.settle();
    assert!(world.machine(1).engine.status().applied > seen);
    assert_eq!(read_applied_indexes(&mut world, 1, 0), (vec![seen], seen));
    assert_eq!(read_applied_indexes(&mut world, 1, seen), (vec![], seen));
    world.machine(1).application_stalled = false;
    world.settle();
    assert_eq!(read_applied_indexes(&mut world, 1, 0), (vec![seen, seen + 1], seen + 1));
}

#[test]
fn c1_a_call_whose_index_the_application_has_reached_does_not_time_out() {
    let mut world = TestCluster::led_by(1, 3);
    world.machine(1).application_stalled = true;
    let deadline_ns = world.now.boottime_ns + 10;
    world.propose(1, 1, b"before the barrier");
    world.settle();
    let at = world.machine(1).engine.status().commit;
    // Hold back the read barrier's messages until the engine has applied later entries. The barrier then waits for the
    // application behind the calls of those entries, although its index is lower.
    world.machine(1).engine.handle_read(Reader { token: 50, deadline_ns });
    world.poll(1);
    let round = std::mem::take(&mut world.network);
    world.propose(1, 2, b"behind the barrier");
    world.machine(1).engine.handle_proposal(3, Command::new(b"late"), deadline_ns);
    world.settle();
    world.network = round;
    world.settle();
    assert_eq!(world.machine(1).barriers, [(50, at)]);
    world.machine(1).engine.handle_application_applied(at);
    world.now.boottime_ns = deadline_ns;
    world.poll(1);
    assert_eq!(world.machine(1).failed, [(3, Failure::TimedOut)], "only the later proposal times out");
}

#[test]
fn c5_a_range_after_the_applications_applied_index_is_empty_though_the_log_is_longer() {
    let mut world = TestCluster::led_by(1, 3);
    for token in 0..10 {
        world.propose(1, token, b"x");
    }
    world.settle();
    world.restart(1);
    // The application restarts from the beginning of the log, too.
    world.machine(1).engine.handle_application_applied(BOOTSTRAP.0);
    assert_eq!(read_applied_indexes(&mut world, 1, 5), (vec![], 5));
}
