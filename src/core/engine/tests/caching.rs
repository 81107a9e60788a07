//! Which entries stay in memory.

use super::*;

#[test]
fn entries_leave_the_cache_once_all_have_stored_and_applied_them() {
    let mut world = TestCluster::led_by(1, 3);
    world.machines.values_mut().for_each(|it| it.engine.raw.mut_store().cache.set_limit(64 << 20));
    let cached = |world: &TestCluster| {
        [1, 2, 3]
            .map(|id| world.machines[&id].engine.raw.store())
            .map(|log| log.end() + 1 - log.cache.first_index().unwrap())
    };
    (world.machine(2).application_stalled, world.machine(3).disk_stalled) = (true, true);
    for token in 0..20 {
        world.propose(1, token, &vec![0; 500_000]);
        world.settle();
    }
    assert_eq!(cached(&world), [20; 3]);
    (world.machine(2).application_stalled, world.machine(3).disk_stalled) = (false, false);
    world.tick(ELECTION_TICKS);
    assert_eq!((cached(&world), world.agreed_payloads().len()), ([4; 3], 20));
}
