//! A damaged snapshot file is found and replaced, and an intact one is kept (rule D11).

use super::metadata_snapshots::compacted;
use super::snapshots::with_lagging_follower;
use super::*;

/// Damages all files of node 1 that are in use.
fn damage_files(world: &mut TestCluster) -> Vec<SnapshotName> {
    let machine = world.machine(1);
    machine.damaged = machine.engine.snapshots_in_use();
    machine.damaged.clone()
}

#[test]
fn d11_a_leader_replaces_its_damaged_snapshot_at_the_same_index() {
    let mut world = with_lagging_follower(0);
    let damaged = damage_files(&mut world);
    world.heal();
    world.tick(2 * ELECTION_TICKS);
    assert_eq!(world.machine(3).restored, [damaged[0].index]);
    assert_eq!(world.agreed_payloads().len(), 5);
    assert_eq!(world.machine(1).captures, 2);
    assert!(!world.machine(1).engine.is_taking_snapshot());
}

#[test]
fn d11_failing_transfers_of_an_intact_file_cause_no_snapshot_and_few_verifications() {
    let mut world = with_lagging_follower(0);
    world.machine(3).refuses_snapshots = true;
    world.heal();
    world.tick(10 * ELECTION_TICKS);
    let leader = world.machine(1);
    assert_eq!(leader.captures, 1);
    assert!((1..=10).contains(&leader.verified.len()), "{:?}", leader.verified);

    damage_files(&mut world);
    world.machine(3).refuses_snapshots = false;
    world.tick(3 * ELECTION_TICKS);
    assert_eq!(world.machine(3).restored.len(), 1, "an earlier verification does not vouch for the file");
}

#[test]
fn d11_a_call_reuses_only_an_intact_snapshot() {
    let mut world = with_lagging_follower(0);
    let index = world.machine(1).engine.applied();
    world.machine(1).engine.handle_snapshot_call(101, u64::MAX);
    world.tick(3);
    assert_eq!(world.machine(1).captures, 1);
    damage_files(&mut world);
    world.machine(1).engine.handle_snapshot_call(102, u64::MAX);
    world.tick(3);
    let leader = world.machine(1);
    assert_eq!(leader.snapshots, [(100, index), (101, index), (102, index)]);
    assert_eq!(leader.captures, 2);
}

#[test]
fn d11_a_compaction_does_not_answer_a_call_with_the_damaged_snapshot() {
    let mut world = with_lagging_follower(1000);
    damage_files(&mut world);
    world.machine(1).captures_stalled = true;
    world.machine(1).engine.handle_snapshot_call(101, u64::MAX);
    world.tick(2);
    world.machine(1).engine.handle_low_disk_space();
    world.tick(2);
    let leader = world.machine(1);
    assert_eq!(leader.state.truncated.0, leader.engine.applied());
    assert_eq!(leader.snapshots.len(), 1);
    assert_eq!(leader.engine.backup_file(0), None);
}

#[test]
fn d11_a_failed_replacement_is_retried_after_a_backoff_or_when_the_node_closes() {
    let mut world = with_lagging_follower(0);
    let damaged = damage_files(&mut world)[0];
    world.machine(1).captures_stalled = true;
    world.machine(1).engine.handle_snapshot_missing(damaged);
    let fail = |world: &mut TestCluster| {
        world.tick(2);
        let name = world.machine(1).captured.pop().unwrap();
        world.machine(1).engine.handle_captured(name.index, Err("no space".into()));
        world.tick(2);
        assert_eq!(world.machine(1).captured, []);
    };
    fail(&mut world);
    let backoff_ticks = world.machine(1).engine.snapshot_backoff_ticks();
    world.tick(backoff_ticks as usize);
    fail(&mut world);
    world.machine(1).engine.verify_snapshot_before_closing();
    fail(&mut world);
}

#[test]
fn d11_a_damaged_export_is_replaced_for_a_backup_and_for_a_follower() {
    let mut world = compacted();
    for token in [50, 51] {
        world.machine(1).engine.handle_backup_call(token, None, u64::MAX);
        world.tick(3);
        let leader = world.machine(1);
        let export = leader.engine.backup_file(0).unwrap();
        assert_eq!(leader.snapshots.last(), Some(&(token, export.index)));
        assert_eq!(leader.damaged, []);
        leader.damaged.push(export);
    }
    world.heal();
    world.tick(3 * ELECTION_TICKS);
    assert_eq!(world.machine(3).restored.len(), 1);
}

#[test]
fn d11_damage_in_a_file_that_was_replaced_meanwhile_is_ignored() {
    let mut world = with_lagging_follower(0);
    let current = world.machine(1).engine.snapshots_in_use()[0];
    let replaced = SnapshotName { index: current.index - 1, ..current };
    assert!(!world.machine(1).engine.handle_snapshot_verified(replaced, false));
    world.tick(3);
    assert_eq!(world.machine(1).captures, 1);
}
