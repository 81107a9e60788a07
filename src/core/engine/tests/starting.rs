//! An engine that starts from a damaged log, or from a long one.

use raft::eraftpb::{Entry, EntryType, MessageType};

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::storage::{LogReader, StorageError};

fn start(state: GroupState) -> Result<Engine, Fault> {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    Engine::new(&settings(1, 1, &[1, 2, 3]), opening(state), storage::memory::open().reader, &logger)
}

/// Without this check, raft-rs would panic.
#[test]
fn a_log_that_ends_before_what_was_committed_is_refused() {
    for commit in [BOOTSTRAP.0 - 1, BOOTSTRAP.0 + 1] {
        let mut state = bootstrap();
        state.hard_state.commit = commit;
        let fault = start(state).err();
        assert!(matches!(fault, Some(Fault::Commit { commit: found, .. }) if found == commit), "{fault:?}");
    }
    assert!(start(bootstrap()).is_ok());
}

/// No version of aioraft writes `EntryConfChange`, raft-rs' older type for membership changes. Such an entry without
/// data must not be mistaken for the empty entry with which a leader begins its term.
#[test]
fn an_entry_of_another_type_stops_the_node_though_it_is_empty() {
    for entry_type in [EntryType::EntryConfChange as i32] {
        let mut world = TestCluster::led_by(2, 3);
        let status = world.machine(1).engine.status();
        let (term, index) = (status.term, status.last_index + 1);
        let entries = vec![Entry { index, term, entry_type, ..Default::default() }];
        let log_term = term;
        let mut append =
            Message { from: 2, to: 1, term, log_term, index: index - 1, commit: index, entries, ..Default::default() };
        append.set_msg_type(MessageType::MsgAppend);
        world.machine(1).engine.handle_message(2, append).unwrap();
        let mut fault = None;
        for _ in 0..4 {
            match world.machine(1).engine.poll(Now::default()) {
                Ok(effects) => effects.iter().for_each(|effect| {
                    if let Effect::Persist(persist) = effect {
                        world.machine(1).engine.handle_persisted(persist.number);
                    }
                }),
                Err(stopped) => fault = fault.or(Some(stopped)),
            }
        }
        assert!(matches!(fault, Some(Fault::Unknown { index: at, .. }) if at == index), "{fault:?}");
    }
}

/// A log that records how much of it was read at once.
struct MeasuredReader {
    reader: Arc<dyn LogReader>,
    largest_read: AtomicUsize,
}

impl LogReader for MeasuredReader {
    fn entries(&self, group: GroupId, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StorageError> {
        let entries = self.reader.entries(group, low, high, max_bytes)?;
        self.largest_read.fetch_max(entries.iter().map(|entry| entry.data.len()).sum(), Ordering::Relaxed);
        Ok(entries)
    }
}

/// As when a whole cluster is started again.
#[test]
fn a_leader_is_elected_however_much_of_the_log_is_not_applied() {
    let mut world = TestCluster::led_by(1, 3);
    for token in 0..160 {
        world.propose(1, token, &[0; 64 << 10]);
    }
    world.settle();
    // A tick writes each node's commit index to its log.
    world.tick(2);
    let end = world.machine(2).engine.status().applied;
    for id in 1..=3 {
        world.start_again(id, None);
    }
    for _ in 0..2 * ELECTION_TICKS {
        world.machine(2).engine.handle_tick();
    }
    // Enough steps for two round trips: the pre-vote and the vote.
    for _ in 0..8 {
        for id in 1..=3 {
            world.poll(id);
            world.sync(id);
        }
        while let Some((from, to, packet)) = world.network.pop_front() {
            world.deliver(from, to, packet);
        }
    }
    let status = world.machine(2).engine.status();
    assert!(status.role == "leader" && status.applied < end, "{status:?}");

    // Calls wait until the log is applied.
    world.read(2, 1000);
    world.propose(2, 1001, b"next");
    world.poll(2);
    assert!(world.machine(2).barriers.is_empty());
    world.settle();
    let machine = world.machine(2);
    assert!(matches!(machine.barriers[..], [(1000, index)] if index > end), "{:?}", machine.barriers);
    assert_eq!(machine.applied.last().map(|(_, payload, _)| payload.as_slice()), Some(&b"next"[..]));
    assert_eq!(world.agreed_payloads().len(), 161);
}

/// Before it campaigns, raft-rs reads all committed entries that are not applied, to look for membership changes.
#[test]
fn a_long_log_is_never_read_at_once() {
    let mut world = TestCluster::led_by(1, 1);
    for token in 0..80 {
        world.propose(1, token, &[0; 64 << 10]);
    }
    world.settle();
    // A tick writes the commit index to the log.
    world.tick(1);
    let machine = world.machine(1);
    let log = Arc::new(MeasuredReader { reader: machine.disk.reader.clone(), largest_read: AtomicUsize::new(0) });
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let start =
        || Engine::new(&settings(1, 2, &[1, 2, 3]), opening(machine.state.clone()), log.clone(), &logger).unwrap();

    let mut engine = start();
    for _ in 0..2 * ELECTION_TICKS {
        engine.handle_tick();
    }
    assert_eq!((engine.status().role, log.largest_read.load(Ordering::Relaxed)), ("pre-candidate", 0));

    // raft-rs campaigns in this way when the leader transfers leadership to this node.
    let mut engine = start();
    engine.raw.campaign().unwrap();
    assert_eq!(engine.status().role, "follower");
    let largest_read = log.largest_read.load(Ordering::Relaxed);
    assert!((1..=1 << 20).contains(&largest_read), "{largest_read} bytes were read at once");
}

#[test]
fn a_long_log_is_replayed_in_steps_and_delivered_meanwhile() {
    let mut world = TestCluster::led_by(1, 1);
    for token in 0..40 {
        world.propose(1, token, &[0; 64 << 10]);
    }
    world.settle();
    // A tick writes the commit index to the log.
    world.tick(1);
    let now = world.now;
    let machine = world.machine(1);
    let end = machine.engine.status().applied;
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let opening = opening(machine.state.clone());
    let mut engine = Engine::new(&settings(1, 2, &[1]), opening, machine.disk.reader.clone(), &logger).unwrap();
    engine.poll(now).unwrap();
    assert!(engine.has_more() && engine.status().applied < end / 2, "{:?}", engine.status());
    assert!(matches!(engine.next_application_step(1), Ok(Some(ApplicationStep::Apply(_)))));
    while engine.has_more() {
        engine.poll(now).unwrap();
    }
    assert_eq!(engine.status().applied, end);
}
