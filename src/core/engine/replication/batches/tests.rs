//! Runs two clusters through the same steps: one uses `batches`, the other only raft-rs. Nothing may differ.

use std::collections::VecDeque;

use proptest::collection::vec;
use proptest::prelude::*;
use raft::eraftpb::ConfState;
use raft::{Config, StateRole};

use super::*;
use crate::engine::BOOTSTRAP;
use crate::storage::{GroupState, memory};

const NODES: u64 = 3;

#[derive(Clone, Debug)]
enum Step {
    Campaign(NodeId),
    /// Proposes payloads of these lengths.
    Propose(NodeId, Vec<usize>),
    Ready(NodeId),
    Heartbeat(NodeId),
    /// Delivers this many messages.
    Deliver(usize),
    Duplicate,
    Lose,
    /// Runs until no message is left.
    Settle,
}

fn any_step() -> impl Strategy<Value = Step> {
    let node = || 1..=NODES;
    prop_oneof![
        1 => node().prop_map(Step::Campaign),
        8 => (node(), vec(1..120_usize, 1..6)).prop_map(|(id, lengths)| Step::Propose(id, lengths)),
        8 => node().prop_map(Step::Ready),
        1 => node().prop_map(Step::Heartbeat),
        6 => (1..5_usize).prop_map(Step::Deliver),
        1 => Just(Step::Duplicate),
        2 => Just(Step::Lose),
        1 => Just(Step::Settle),
    ]
}

/// What one Ready has asked for.
#[derive(Debug, PartialEq)]
struct Work {
    entries: Vec<Entry>,
    committed: Vec<Entry>,
    messages: Vec<Message>,
    uncommitted_bytes: usize,
}

struct Cluster {
    uses_batches: bool,
    nodes: BTreeMap<NodeId, (RawNode<LogView>, Outbox)>,
    network: VecDeque<Message>,
    work: Vec<Work>,
    proposed: u8,
}

impl Cluster {
    fn new(uses_batches: bool) -> Self {
        let nodes = (1..=NODES).map(|id| (id, (new_node(id), Outbox::new()))).collect();
        let mut cluster = Self { uses_batches, nodes, network: VecDeque::new(), work: Vec::new(), proposed: 0 };
        cluster.run(Step::Campaign(1));
        cluster.run(Step::Settle);
        cluster
    }

    fn node(&mut self, id: NodeId) -> &mut (RawNode<LogView>, Outbox) {
        self.nodes.get_mut(&id).unwrap()
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Campaign(id) => {
                self.write(id);
                self.node(id).0.campaign().unwrap();
                self.write(id);
            }
            Step::Propose(id, lengths) => self.propose(id, &lengths),
            Step::Ready(id) => self.write(id),
            Step::Heartbeat(id) => self.node(id).0.ping(),
            Step::Deliver(count) => (0..count).for_each(|_| self.deliver()),
            Step::Duplicate => self.network.extend(self.network.front().cloned()),
            Step::Lose => drop(self.network.pop_front()),
            Step::Settle => loop {
                (1..=NODES).for_each(|id| self.write(id));
                if self.network.is_empty() {
                    break;
                }
                self.deliver();
            },
        }
    }

    fn propose(&mut self, id: NodeId, lengths: &[usize]) {
        self.proposed = self.proposed.wrapping_add(1);
        let entry = |length: &usize| Entry { data: vec![self.proposed; *length], ..Entry::default() };
        let entries = lengths.iter().map(entry).collect();
        let uses_batches = self.uses_batches;
        let (raw, outbox) = self.node(id);
        if raw.raft.state != StateRole::Leader {
            return;
        }
        if uses_batches {
            propose(raw, entries, outbox);
        } else {
            let msg_type = MessageType::MsgPropose as i32;
            let _ = raw.raft.step(Message { msg_type, from: id, entries, ..Message::default() });
        }
    }

    fn deliver(&mut self) {
        let Some(message) = self.network.pop_front() else { return };
        let uses_batches = self.uses_batches;
        let (raw, _) = self.node(message.to);
        let _ = if uses_batches { step(raw, message) } else { raw.step(message) };
    }

    /// Handles the Readies of a node, whose writes are durable at once.
    fn write(&mut self, id: NodeId) {
        let uses_batches = self.uses_batches;
        while self.node(id).0.has_ready() {
            let (raw, outbox) = self.node(id);
            let (mut ready, entries, committed) = if uses_batches {
                let ReadyBatch { ready, entries, committed } = take_ready(raw);
                (ready, entries, committed.iter().flat_map(SharedEntries::as_slice).cloned().collect())
            } else {
                let mut ready = raw.ready();
                let entries = ready.take_entries().into();
                let committed = ready.take_committed_entries();
                (ready, entries, committed)
            };
            let mut messages = outbox.drain(..).map(|outgoing| outgoing.into_received().unwrap()).collect::<Vec<_>>();
            messages.extend(ready.take_messages());
            messages.extend(ready.take_persisted_messages());
            let number = ready.number();
            raw.mut_store().append(number, &entries);
            raw.advance_append_async(ready);
            raw.on_persist_ready(number);
            raw.advance_apply();
            let uncommitted_bytes = raw.raft.uncommitted_size();
            self.network.extend(messages.iter().cloned());
            self.work.push(Work { entries: entries.to_vec(), committed, messages, uncommitted_bytes });
        }
    }
}

/// A node with limits that a few entries reach.
fn new_node(id: NodeId) -> RawNode<LogView> {
    let config = Config {
        id,
        applied: BOOTSTRAP.0,
        max_size_per_msg: 250,
        max_inflight_msgs: 3,
        max_uncommitted_size: 1500,
        max_committed_size_per_ready: 600,
        ..Config::default()
    };
    let members = ConfState { voters: (1..=NODES).collect(), ..ConfState::default() };
    let log = LogView::new(1, GroupState::bootstrap(BOOTSTRAP), members, memory::open().reader, usize::MAX);
    RawNode::new(&config, log, &slog::Logger::root(slog::Discard, slog::o!())).unwrap()
}

proptest! {
    #[test]
    fn nodes_write_send_and_commit_exactly_what_raft_rs_does_by_itself(steps in vec(any_step(), 1..200)) {
        let (mut ours, mut plain) = (Cluster::new(true), Cluster::new(false));
        for step in steps.into_iter().chain([Step::Settle]) {
            ours.run(step.clone());
            plain.run(step);
            prop_assert_eq!(std::mem::take(&mut ours.work), std::mem::take(&mut plain.work));
        }
    }
}

#[test]
fn followers_that_need_the_same_entries_share_one_encoding() {
    let mut cluster = Cluster::new(true);
    cluster.run(Step::Propose(1, vec![10, 20]));
    let [one, other] = cluster.node(1).1.as_slice() else { panic!("not two messages") };
    assert_ne!(one.message.to, other.message.to);
    assert!(Arc::ptr_eq(one.shared_entries.as_ref().unwrap(), other.shared_entries.as_ref().unwrap()));
}

#[test]
fn a_payload_stays_at_its_address_from_its_arrival_until_it_is_applied() {
    let mut cluster = Cluster::new(true);
    cluster.run(Step::Propose(1, vec![10]));
    cluster.run(Step::Ready(1));
    let mut append = cluster.network.pop_front().unwrap();
    append.commit = append.entries[0].index;
    let address = append.entries[0].data.as_ptr();

    let (follower, _) = cluster.node(append.to);
    step(follower, append).unwrap();
    let ReadyBatch { ready, entries, .. } = take_ready(follower);
    assert_eq!(entries[0].data.as_ptr(), address);
    let number = ready.number();
    follower.mut_store().append(number, &entries);
    follower.advance_append_async(ready);
    follower.on_persist_ready(number);
    assert_eq!(take_ready(follower).committed[0].as_slice()[0].data.as_ptr(), address);
}
