//! The engine's part in the upgrades of a state machine's version (rules E18, E19).

use super::*;
use crate::engine::versions::{self, VersionHistory};

#[test]
fn e19_the_application_gets_nothing_after_an_upgrade_until_its_outcome_is_stored() {
    let mut world = TestCluster::led_by(1, 1);
    world.propose(1, 1, b"before");
    world.machine(1).engine.handle_proposal(2, versions::upgrade_to(2), u64::MAX);
    world.propose(1, 3, b"after");
    world.settle();
    assert_eq!(world.machine(1).resolved.keys().collect::<Vec<_>>(), [&1, &2]);

    let (index, mut history) = (world.machine(1).resolved[&2], VersionHistory::default());
    history.decide(index, true);
    world.machine(1).engine.handle_upgrade(index, &history, false);
    world.settle();
    assert!(!world.machine(1).resolved.contains_key(&3), "the log has not reported the outcome as durable");
    world.machine(1).engine.handle_upgrades_stored(index);
    world.settle();
    assert!(world.machine(1).resolved.contains_key(&3));

    world.restart(1);
    assert_eq!(world.machine(1).engine.versions().newest(), 2);
}

#[test]
fn e18_the_first_leader_sends_the_founding_upgrades_together_with_its_first_entry() {
    let mut world = TestCluster::new(3);
    (1..=3).for_each(|id| world.machine(id).engine.set_founding_version(3));
    world.machine(1).engine.raw.campaign().unwrap();
    let first_append = loop {
        for id in 1..=3 {
            world.poll(id);
            world.sync(id);
            world.poll(id);
        }
        match world.network.pop_front().unwrap() {
            (_, _, Packet::Raft(message)) if !message.entries.is_empty() => break message,
            (from, to, packet) => world.deliver(from, to, packet),
        }
    };
    // With the term's first entry alone, that would be committed first, and a read would see version 1.
    assert_eq!(first_append.entries.len(), 3);
}
