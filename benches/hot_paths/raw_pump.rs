//! Three nodes of raft-rs in one thread, without Python: the comparison for `raw_pump.py`.
//!
//!     raw_pump SECONDS BYTES BATCH JOINED TIMED
//!
//! Prints the entries per second, or, if TIMED is 1, the microseconds that each method takes per entry. If JOINED is 1,
//! all entries of a batch are in one message, else each has its own.

#![allow(clippy::expect_used, clippy::panic)] // an error ends the measurement

use std::time::{Duration, Instant};

use raft::eraftpb::{ConfState, Message};
use raft::storage::MemStorage;
use raft::{Config, RawNode};

/// Applied entries that stay in the log.
const RETAINED_ENTRIES: u64 = 1000;

fn node(id: u64, batch_append: bool) -> RawNode<MemStorage> {
    let config = Config { id, max_size_per_msg: 1 << 20, batch_append, ..Config::default() };
    let members = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let storage = MemStorage::new_with_conf_state(members);
    RawNode::new(&config, storage, &slog::Logger::root(slog::Discard, slog::o!())).expect("a node")
}

/// The timed methods.
const METHODS: [&str; 5] = ["propose", "ready", "append", "advance", "step"];

/// The time that each method has taken, if that is measured.
#[derive(Default)]
struct Timings(Option<[Duration; METHODS.len()]>);

impl Timings {
    fn measure<T>(&mut self, method: usize, work: impl FnOnce() -> T) -> T {
        let Some(spent) = &mut self.0 else { return work() };
        let begin = Instant::now();
        let result = work();
        spent[method] += begin.elapsed();
        result
    }
}

/// Processes a `Ready` of a node. Returns the number of applied entries.
fn handle_ready(node: &mut RawNode<MemStorage>, messages: &mut Vec<Message>, spent: &mut Timings) -> usize {
    let mut ready = spent.measure(1, || node.ready());
    messages.extend(ready.take_messages());
    let storage = node.store().clone();
    let mut core = storage.wl();
    spent.measure(2, || core.append(ready.entries())).expect("entries that fit");
    if let Some(hard_state) = ready.hs() {
        core.set_hardstate(hard_state.clone());
    }
    drop(core);
    messages.extend(ready.take_persisted_messages());
    let committed = ready.take_committed_entries();
    let mut light = spent.measure(3, || node.advance(ready));
    if let Some(index) = light.commit_index() {
        storage.wl().mut_hard_state().commit = index;
    }
    messages.extend(light.take_messages());
    let applied = committed.len() + light.take_committed_entries().len();
    node.advance_apply();
    applied
}

fn run_until_idle(nodes: &mut [RawNode<MemStorage>], spent: &mut Timings) -> usize {
    let (mut messages, mut applied) = (Vec::new(), 0);
    loop {
        for node in nodes.iter_mut() {
            while node.has_ready() {
                applied += handle_ready(node, &mut messages, spent);
            }
        }
        if messages.is_empty() {
            return applied;
        }
        for message in messages.drain(..) {
            spent.measure(4, || nodes[message.to as usize - 1].step(message)).expect("a message that fits");
        }
    }
}

fn main() {
    let arguments = std::env::args().skip(1).map(|it| it.parse().expect("a number")).collect::<Vec<f64>>();
    let [seconds, bytes, batch, batch_append, timed] = arguments[..] else {
        panic!("raw_pump SECONDS BYTES BATCH JOINED TIMED")
    };
    let (seconds, batch, batch_append) = (Duration::from_secs_f64(seconds), batch as usize, batch_append > 0.0);
    let data = vec![b'x'; bytes as usize];
    let mut nodes = [1, 2, 3].map(|id| node(id, batch_append));
    nodes[0].campaign().expect("an election");
    run_until_idle(&mut nodes, &mut Timings::default());
    let mut spent = Timings((timed > 0.0).then(Default::default));
    let (begin, mut applied) = (Instant::now(), 0);
    while begin.elapsed() < seconds {
        for _ in 0..batch {
            let data = data.clone();
            spent.measure(0, || nodes[0].propose(Vec::new(), data)).expect("a proposal");
        }
        applied += run_until_idle(&mut nodes, &mut spent);
        for node in &mut nodes {
            let keep_from = node.raft.raft_log.applied.saturating_sub(RETAINED_ENTRIES);
            node.store().wl().compact(keep_from).expect("a log that reaches so far");
        }
    }
    let entries = applied as f64 / nodes.len() as f64;
    match spent.0 {
        None => println!("{}", entries / begin.elapsed().as_secs_f64()),
        Some(spent) => {
            for (method, spent) in METHODS.iter().zip(spent) {
                println!("{method} {}", spent.as_secs_f64() * 1e6 / entries);
            }
        }
    }
}
