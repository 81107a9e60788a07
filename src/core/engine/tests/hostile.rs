//! Messages that a broken, wiped or hostile peer can send. raft-rs 0.7 would panic or lose track of a peer's log, so
//! the engine refuses them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::prelude::*;
use raft::eraftpb::{Entry, MessageType};

use super::*;

fn message(kind: MessageType, term: u64) -> Message {
    let mut message = Message { from: 2, to: 1, term, ..Default::default() };
    message.set_msg_type(kind);
    message
}

/// Steps `message` on node 1 without checking it. Returns whether raft-rs panicked.
fn panics_unchecked(mut world: TestCluster, message: &Message) -> bool {
    let engine = &mut world.machine(1).engine;
    let now = Now::default();
    catch_unwind(AssertUnwindSafe(|| {
        let _ = engine.raw.step(message.clone());
        let _ = engine.poll(now);
    }))
    .is_err()
}

fn refusal(mut world: TestCluster, message: &Message) -> Option<DropReason> {
    world.machine(1).engine.handle_message(2, message.clone()).err()
}

#[test]
fn every_message_known_to_panic_raft_rs_is_refused() {
    let term = TestCluster::led_by(1, 3).machine(1).engine.status().term;
    let follower_term = TestCluster::led_by(2, 3).machine(1).engine.status().term;
    let unknown = Message { msg_type: 99, ..message(MessageType::MsgAppend, term) };
    let far = |kind, term| {
        let mut message = message(kind, term);
        message.commit = 1_000;
        message.index = 1_000;
        message
    };
    type Case = (&'static str, fn() -> TestCluster, Message, DropReason);
    let beyond = far(MessageType::MsgAppend, follower_term);
    let hint =
        Message { index: 2, reject: true, reject_hint: u64::MAX, ..message(MessageType::MsgAppendResponse, term) };
    let cases: [Case; 7] = [
        ("a type that does not exist", || TestCluster::led_by(2, 3), unknown, DropReason::Type),
        ("an empty proposal", || TestCluster::led_by(1, 3), message(MessageType::MsgPropose, term), DropReason::Type),
        (
            "an empty read request",
            || TestCluster::led_by(1, 3),
            message(MessageType::MsgReadIndex, 0),
            DropReason::Field,
        ),
        (
            "a heartbeat beyond the end of the log",
            || TestCluster::led_by(2, 3),
            far(MessageType::MsgHeartbeat, follower_term + 9),
            DropReason::LostLog,
        ),
        (
            "a transfer asked of a follower",
            || TestCluster::led_by(2, 3),
            message(MessageType::MsgTransferLeader, follower_term),
            DropReason::Type,
        ),
        ("an append beyond the log, with `log_term` 0", || TestCluster::led_by(2, 3), beyond, DropReason::Field),
        // raft-rs panics on this only in builds that check for integer overflow, such as tests.
        ("a `reject_hint` of u64::MAX", just_elected, hint, DropReason::Field),
    ];
    for (what, world, message, expected) in cases {
        assert!(panics_unchecked(world(), &message), "raft-rs no longer panics on {what}: is the guard still needed?");
        assert_eq!(refusal(world(), &message), Some(expected), "{what}");
    }
}

/// Node 1 leads, and has received nothing since its election.
fn just_elected() -> TestCluster {
    let mut world = TestCluster::led_by(1, 3);
    let progress = world.machine(1).engine.raw.raft.mut_prs().get_mut(2).unwrap();
    progress.become_probe();
    progress.next_idx = 3;
    progress.matched = 1;
    world
}

/// Node 2 leads. It sends node 1 an entry, transfers leadership to node 1 and grants it a vote, all before node 1 has
/// fsynced the entry.
#[test]
fn a_vote_before_the_log_is_durable_is_refused() {
    let hostile = |guarded: bool| {
        let mut world = TestCluster::led_by(2, 3);
        let status = world.machine(1).engine.status();
        let entry = Entry { index: status.last_index + 1, term: status.term, ..Default::default() };
        let mut append = message(MessageType::MsgAppend, status.term);
        (append.index, append.log_term, append.entries) = (status.last_index, status.term, vec![entry]);
        let timeout = message(MessageType::MsgTimeoutNow, status.term);
        let vote = message(MessageType::MsgRequestVoteResponse, status.term + 1);
        let engine = &mut world.machine(1).engine;
        engine.handle_message(2, append).unwrap();
        engine.handle_message(2, timeout).unwrap();
        if guarded {
            assert_eq!(engine.handle_message(2, vote).err(), Some(DropReason::UnrequestedVote));
        } else {
            let _ = engine.raw.step(vote);
        }
    };
    assert!(catch_unwind(|| hostile(false)).is_err(), "raft-rs no longer panics: is the guard still needed?");
    hostile(true);
}

#[test]
fn a_read_request_to_a_follower_is_dropped_and_pending_reads_are_bounded() {
    let read = |sequence| {
        let mut read = message(MessageType::MsgReadIndex, 0);
        read.entries =
            vec![Entry { data: crate::engine::reads::rounds::context(2, 1, sequence), ..Default::default() }];
        read
    };
    assert_eq!(refusal(TestCluster::led_by(2, 3), &read(1)), Some(DropReason::NotLeader));
    let mut world = TestCluster::led_by(1, 5);
    let engine = &mut world.machine(1).engine;
    let refused = (0..1_000_000).find_map(|sequence| engine.handle_message(2, read(sequence)).err());
    assert_eq!(refused, Some(DropReason::ReadFlood));
    world.settle();
    assert_eq!(world.machine(1).engine.handle_message(2, read(0)), Ok(()), "answered reads make room");
}

#[test]
fn proposals_and_local_messages_never_come_from_the_network() {
    let term = TestCluster::led_by(1, 3).machine(1).engine.status().term;
    for kind in [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgUnreachable,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
        MessageType::MsgSnapshot,
        MessageType::MsgPropose,
        MessageType::MsgTransferLeader,
    ] {
        assert_eq!(refusal(TestCluster::led_by(1, 3), &message(kind, term)), Some(DropReason::Type), "{kind:?}");
    }
}

#[test]
fn a_message_must_be_of_the_peer_that_sent_it() {
    let term = TestCluster::led_by(1, 3).machine(1).engine.status().term;
    let good = message(MessageType::MsgHeartbeatResponse, term);
    assert_eq!(refusal(TestCluster::led_by(1, 3), &good), None);
    assert_eq!(refusal(TestCluster::led_by(1, 3), &Message { from: 3, ..good.clone() }), Some(DropReason::Address));
    assert_eq!(refusal(TestCluster::led_by(1, 3), &Message { to: 2, ..good.clone() }), Some(DropReason::Address));
    let mut world = TestCluster::led_by(1, 3);
    let foreign = Message { from: 9, ..good };
    assert_eq!(world.machine(1).engine.handle_message(9, foreign).err(), Some(DropReason::NotAMember));
    let mut command = Command::new(b"");
    command.set_origin(3, 1, 1);
    assert!(!world.machine(1).engine.handle_forwarded(2, command), "a command under another node's id");
}

#[test]
fn damaged_fields_are_refused() {
    let term = TestCluster::led_by(2, 3).machine(1).engine.status().term;
    let entry = |index, term| Entry { index, term, ..Default::default() };
    let append = |index, log_term, entries: &[Entry]| {
        let mut message = message(MessageType::MsgAppend, term);
        message.index = index;
        message.log_term = log_term;
        message.entries = entries.to_vec();
        message
    };
    for (what, message) in [
        ("an entry of no known type", append(2, term, &[Entry { entry_type: 9, ..entry(3, term) }])),
        ("a gap", append(2, term, &[entry(3, term), entry(5, term)])),
        ("a gap before the first entry", append(2, term, &[entry(4, term)])),
        ("terms that fall", append(2, term, &[entry(3, term), entry(4, term - 1)])),
        ("a term beyond the message's", append(2, term, &[entry(3, term + 1)])),
        ("an entry older than the one before it", append(2, term, &[entry(3, term - 1)])),
        ("term zero", append(2, 0, &[entry(3, 0)])),
        ("a handover by a node that does not lead", Message { from: 3, ..message(MessageType::MsgTimeoutNow, term) }),
        ("an index of u64::MAX", append(u64::MAX, term, &[])),
        ("no previous term", append(2, 0, &[])),
        ("an index that is too high", append(u64::MAX - 1, term, &[])),
        ("no term", Message { term: 0, ..append(2, term, &[]) }),
        ("a term that is too high", Message { term: u64::MAX, ..append(2, term, &[]) }),
        ("a read request with a term", message(MessageType::MsgReadIndex, term)),
        ("a read answer without a context", message(MessageType::MsgReadIndexResp, term)),
    ] {
        let refused = TestCluster::led_by(2, 3).machine(1).engine.handle_message(message.from, message);
        assert_eq!(refused, Err(DropReason::Field), "{what}");
    }
}

/// raft-rs accepts a stale rejection while it probes a follower, as after a new connection. It would then send entries
/// again that the follower has (raft-rs #555).
#[test]
fn a_stale_rejection_does_not_lower_the_peers_progress() {
    let mut world = TestCluster::led_by(1, 3);
    world.propose(1, 1, b"x");
    world.settle();
    world.machine(1).engine.handle_connected(2);
    let status = world.machine(1).engine.status();
    let mut late = message(MessageType::MsgAppendResponse, status.term);
    late.index = status.last_index;
    late.reject = true;
    assert_eq!(world.machine(1).engine.handle_message(2, late.clone()).err(), Some(DropReason::Stale));
    let follower = |world: &mut TestCluster| {
        let progress = world.machine(1).engine.raw.raft.prs().get(2).unwrap();
        (progress.matched, progress.next_idx)
    };
    assert_eq!(follower(&mut world), (status.last_index, status.last_index + 1));
    world.machine(1).engine.step_unchecked(late);
    let (matched, next) = follower(&mut world);
    assert!(next <= matched, "raft-rs no longer lowers `next_idx`: is the guard still needed?");
}

#[test]
fn a_read_under_another_nodes_context_is_refused() {
    let mut world = TestCluster::led_by(1, 3);
    let mut read = message(MessageType::MsgReadIndex, 0);
    read.entries = vec![Entry { data: vec![0; 24], ..Default::default() }];
    assert_eq!(world.machine(1).engine.handle_message(2, read).err(), Some(DropReason::Field));
}

#[test]
fn an_acknowledgement_of_entries_that_do_not_exist_is_refused() {
    let mut world = TestCluster::led_by(1, 3);
    let status = world.machine(1).engine.status();
    let mut forged = message(MessageType::MsgAppendResponse, status.term);
    forged.index = status.last_index + 1;
    assert_eq!(world.machine(1).engine.handle_message(2, forged).err(), Some(DropReason::UnknownEntries));
    world.propose(1, 1, b"x");
    world.settle();
    world.tick(4);
    assert_eq!(world.agreed_payloads(), [b"x"], "node 2 is still sent the entries that it lacks");
}

/// A message of a hostile member: any type, with numbers close to those of the test's cluster.
fn forged_message() -> impl Strategy<Value = Message> {
    let number = || prop_oneof![8 => 0..9u64, 1 => Just(1_000u64), 1 => Just(u64::MAX), 1 => Just(u64::MAX >> 8)];
    let entry = (number(), number(), 0..4i32, any::<bool>()).prop_map(|(index, term, entry_type, command)| {
        let data = if command { Command::new(b"lie").into_bytes() } else { Vec::new() };
        Entry { index, term, entry_type, data, ..Default::default() }
    });
    let numbers = [number(), number(), number(), number(), number(), number(), number()];
    (0..21i32, numbers, any::<bool>(), prop::collection::vec(entry, 0..3), any::<bool>()).prop_map(
        |(msg_type, numbers, reject, mut entries, is_plausible)| {
            let [term, log_term, index, commit, commit_term, reject_hint, request_snapshot] = numbers;
            if is_plausible {
                // Make the entries plausible: consecutive, and of the message's term.
                for (at, entry) in entries.iter_mut().enumerate() {
                    (entry.index, entry.entry_type) = (index.saturating_add(1 + at as u64), 0);
                    entry.term = term;
                }
            }
            Message {
                msg_type,
                to: 1,
                from: 2,
                term,
                log_term,
                index,
                commit,
                commit_term,
                entries,
                reject,
                reject_hint,
                request_snapshot: if is_plausible { 0 } else { request_snapshot },
                ..Default::default()
            }
        },
    )
}

proptest! {
    /// One member sends arbitrary messages to a leader, a follower or a candidate, whose writes may or may not be
    /// durable yet. The messages may stop the node, with entries that no correct leader writes, but never make it
    /// panic.
    #[test]
    fn no_forged_message_of_a_member_makes_raft_rs_panic(
        leader in 1..4u64,
        candidate in any::<bool>(),
        forged_messages in prop::collection::vec((forged_message(), 0..8u8), 1..40),
    ) {
        let mut world = TestCluster::led_by(leader, 3);
        let machine = world.machine(1);
        if candidate {
            let _ = machine.engine.raw.campaign();
        }
        let mut numbers = Vec::new();
        for (mut forged, action_bits) in forged_messages {
            if action_bits & 1 == 1 && forged.msg_type != MessageType::MsgReadIndex as i32 {
                forged.term = machine.engine.status().term + u64::from(action_bits >> 2);
            }
            let _ = machine.engine.handle_message(2, forged);
            if action_bits & 2 == 2 {
                machine.engine.handle_tick();
            }
            if action_bits & 4 == 4 {
                let Ok(effects) = machine.engine.poll(Now::default()) else { return Ok(()) };
                numbers.extend(effects.iter().filter_map(|effect| match effect {
                    Effect::Persist(persist) => Some(persist.number),
                    _ => None,
                }));
                if action_bits & 1 == 1 {
                    numbers.drain(..).for_each(|number| machine.engine.handle_persisted(number));
                }
            }
        }
    }
}

/// Found by the fuzz target `peers`: the log's writer refused such a snapshot, and the node stopped.
#[test]
fn a_snapshot_that_contradicts_what_is_committed_is_refused() {
    let mut world = TestCluster::led_by(2, 3);
    let term = world.machine(1).engine.status().term;
    let (index, of_term) = (BOOTSTRAP.0, BOOTSTRAP.1 + 1);
    let conf_state = raft::eraftpb::ConfState { voters: vec![1, 2, 3], ..Default::default() };
    let name = SnapshotName { group: MAIN_LOG, index, term: of_term, bytes: 1, checksum: 1 };
    let mut message = Message { from: 2, to: 1, term, ..Default::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (index, of_term);
    metadata.set_conf_state(conf_state.clone());
    let meta = snapshot::Meta { conf_state, ..Default::default() };
    let refused = world.machine(1).engine.handle_snapshot(2, message, name, meta);
    assert_eq!(refused, Err(DropReason::Field));
}
