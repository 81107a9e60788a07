//! A node of openraft, with a log that is fsynced and a counter as its state (`make bench-openraft`).
//!
//!     openraft-node NUMBER ID=HOST:PORT,ID=HOST:PORT,... DATA_DIR
//!
//! It reads and writes the same messages as `bench_node.py`. Its settings are those that were fastest with three nodes
//! on two cores: a runtime of one thread, and entries that are sent before the leader's own fsync has ended.

mod network;
#[path = "../../programs/protocol.rs"]
mod protocol;
mod steady;
mod store;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use openraft::raft::WriteOption;
use openraft::{BasicNode, Config};
use protocol::{Arguments, Load};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// The bytes of a proposal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command(Bytes);

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(pub Types: D = Command, R = u64);

pub type Raft = openraft::Raft<Types, store::Counter>;

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(run(Arguments::read()));
}

async fn run(arguments: Arguments) {
    let raft = start(arguments).await;
    tokio::spawn(report_leaders(raft.clone()));
    let (sender, mut commands) = mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    while let Some(command) = commands.recv().await {
        if protocol::parameter(&command, "per_s") > 0.0 {
            tokio::spawn(steady::run(raft.clone(), command)).await.unwrap();
        } else {
            run_load(&raft, Load::begin(&command)).await;
        }
    }
}

async fn start(Arguments { id, members, data_dir }: Arguments) -> Raft {
    let config = Config {
        // A follower waits for the lease (the maximum) and then for the timeout: 1 to 1.4 s, near aioraft's default.
        election_timeout_min: 300,
        election_timeout_max: 700,
        heartbeat_interval: 100,
        max_payload_entries: 1024,
        max_in_snapshot_log_to_keep: 10_000,
        enable_pre_vote: Some(true),
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    };
    let (config, log) = (Arc::new(config.validate().unwrap()), store::Log::create(&data_dir));
    let raft = Raft::new(id, config, network::Network, log, store::Counter::default()).await.unwrap();
    network::listen(&members[&id], raft.clone()).await;
    if id == 1 {
        let nodes = members.iter().map(|(id, address)| (*id, BasicNode::new(address)));
        raft.initialize(nodes.collect::<BTreeMap<_, _>>()).await.unwrap();
    }
    raft
}

/// Polls, because a task that watches openraft's metrics would wake for every batch.
async fn report_leaders(raft: Raft) {
    protocol::report_ready();
    let mut reported = None;
    loop {
        let leader = raft.current_leader().await;
        if leader != std::mem::replace(&mut reported, leader) {
            protocol::report_leader(leader);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The callers must share the run queue of openraft's own tasks. In a `LocalSet`, which has a separate queue, they cost
/// openraft a third of its throughput with 256 calls in flight.
async fn run_load(raft: &Raft, load: Load) {
    let (calls, load) = (load.in_flight / load.batch, Arc::new(Mutex::new(load)));
    let clients: Vec<_> = (0..calls).map(|_| tokio::spawn(run_client(raft.clone(), load.clone()))).collect();
    for client in clients {
        client.await.unwrap();
    }
    load.lock().unwrap().report();
}

async fn run_client(raft: Raft, load: Arc<Mutex<Load>>) {
    // Its commands share this buffer, so that no call copies the value.
    let command = Command(Bytes::copy_from_slice(load.lock().unwrap().value()));
    let batch = load.lock().unwrap().batch;
    loop {
        let Some(start) = load.lock().unwrap().next_start() else { return };
        if batch == 1 {
            raft.client_write(command.clone()).await.expect("this node leads");
        } else {
            let commands = std::iter::repeat_n(command.clone(), batch);
            let mut results = raft.client_write_many(commands, WriteOption::default()).await.expect("this node runs");
            while let Some(result) = results.try_next().await.expect("this node runs") {
                result.expect("this node leads");
            }
        }
        load.lock().unwrap().record(start, batch);
    }
}
