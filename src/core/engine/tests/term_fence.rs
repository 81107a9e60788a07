//! Commands that are fenced by a term (rule L9).

use super::*;

const FENCED: Token = 7;

/// Node 1 proposes a command in its current term.
fn propose_fenced(world: &mut TestCluster) {
    let term = world.machine(1).leadership.term;
    world.machine(1).engine.handle_proposal_in_term(FENCED, Command::new(b"fenced"), u64::MAX, term);
}

fn refused() -> Vec<(Token, Failure)> {
    vec![(FENCED, Failure::Refused { reason: TERM_ENDED_REASON.into() })]
}

/// Node 1 has appended a fenced command and was partitioned, and node 2 has been elected and committed a command.
fn with_deposed_leader(has_sent_entry: bool) -> TestCluster {
    let mut world = TestCluster::led_by(1, 3);
    propose_fenced(&mut world);
    world.poll(1);
    let sent = std::mem::take(&mut world.network);
    world.isolate(1);
    for (from, to, packet) in sent.into_iter().filter(|_| has_sent_entry) {
        world.deliver_anyway(from, to, packet);
    }
    world.elect(2);
    world.propose(2, 1, b"successor");
    world.settle();
    assert_eq!(world.machine(1).failed, [], "node 1 cannot know yet whether its entry has survived");
    world
}

fn heal(world: &mut TestCluster) {
    world.heal();
    world.tick(4 * ELECTION_TICKS);
}

#[test]
fn l9_a_command_is_applied_while_its_term_lasts() {
    let mut world = TestCluster::led_by(1, 3);
    propose_fenced(&mut world);
    world.settle();
    assert!(world.machine(1).resolved.contains_key(&FENCED));
    assert_eq!(world.agreed_payloads(), [b"fenced"]);
}

#[test]
fn l9_a_lost_entry_is_not_sent_to_the_next_leader_but_an_ordinary_one_is() {
    let mut world = with_deposed_leader(false);
    world.propose(1, 8, b"ordinary");
    heal(&mut world);
    assert_eq!(world.machine(1).failed, refused());
    assert_eq!(world.agreed_payloads(), [&b"successor"[..], b"ordinary"]);
}

#[test]
fn l9_an_entry_that_the_next_leader_has_is_applied_before_its_own() {
    let mut world = with_deposed_leader(true);
    heal(&mut world);
    assert!(world.machine(1).resolved.contains_key(&FENCED));
    assert_eq!(world.agreed_payloads(), [&b"fenced"[..], b"successor"]);
}

#[test]
fn l9_s5_a_snapshot_in_place_of_the_entries_gives_the_true_outcome() {
    for has_sent_entry in [false, true] {
        let mut world = with_deposed_leader(has_sent_entry);
        world.machine(2).engine.handle_snapshot_call(100, u64::MAX);
        world.tick(3);
        let index = world.machine(2).engine.status().snapshot_index;
        heal(&mut world);
        assert_eq!(world.machine(1).restored, [index]);
        let applied = vec![(FENCED, Failure::AppliedWithoutResult { index })];
        assert_eq!(world.machine(1).failed, if has_sent_entry { applied } else { refused() });
        assert_eq!(world.agreed_payloads().len(), 1 + usize::from(has_sent_entry));
    }
}

#[test]
fn l9_a_command_that_waits_for_a_transfer_is_not_forwarded_after_it() {
    let mut world = TestCluster::led_by(1, 3);
    world.machine(1).engine.raw.transfer_leader(2);
    propose_fenced(&mut world);
    world.tick(2);
    assert_eq!(world.machine(1).leadership.leader, Some(2));
    assert_eq!(world.machine(1).failed, refused());
    assert!(world.agreed_payloads().is_empty());
}

#[test]
fn l9_a_command_of_an_earlier_term_is_refused_even_if_its_node_leads_again() {
    let mut world = TestCluster::led_by(1, 3);
    let term = world.machine(1).leadership.term;
    for (from, to) in [(1, 2), (2, 1)] {
        world.machine(from).engine.raw.transfer_leader(to);
        world.settle();
        assert_eq!(world.machine(1).leadership.leader, Some(to));
        world.machine(1).engine.handle_proposal_in_term(FENCED, Command::new(b"late"), u64::MAX, term);
        world.settle();
        assert_eq!(std::mem::take(&mut world.machine(1).failed), refused());
    }
    assert!(world.agreed_payloads().is_empty());
}

#[test]
fn l9_s4_a_timeout_leaves_the_outcome_of_an_appended_command_unknown() {
    let mut world = TestCluster::led_by(1, 3);
    world.isolate(1);
    let (term, deadline_ns) = (world.machine(1).leadership.term, world.now.boottime_ns + TICK_NS);
    world.machine(1).engine.handle_proposal_in_term(FENCED, Command::new(b"fenced"), deadline_ns, term);
    world.settle();
    world.tick(1);
    assert_eq!(world.machine(1).failed, [(FENCED, Failure::TimedOut)]);
}
