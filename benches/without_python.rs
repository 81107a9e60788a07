//! A node without Python: the same engine, log, network and queues, with tokio tasks instead of asyncio's.
//!
//! `make bench-peers` compares three such nodes with three in Python. The difference is the cost of Python.
//!
//!     without_python NUMBER ID=HOST:PORT,ID=HOST:PORT,... DATA_DIR
//!
//! It reads and writes the same messages as `bench_node.py`.

#![allow(clippy::expect_used, clippy::panic)] // an error ends the measurement

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aioraft_core::engine::command::Command;
use aioraft_core::node::{AdminFrom, Tuning};
use aioraft_core::port::{CallEnd, Completion, Port, Proposal, Wake};
use aioraft_io::driver::{self, Listen, NodeOptions};
use tokio::sync::{mpsc, oneshot, Notify};
use tokio::task::{spawn_local, LocalSet};

/// The most different random values that are proposed. They are many, so that compressing the log gains nothing.
const VALUES: usize = 1024;

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut arguments = std::env::args().skip(1);
    let mut argument = || arguments.next().expect("NUMBER ID=HOST:PORT,... DATA_DIR");
    let id = argument().parse().expect("a number");
    let member = |text: &str| {
        let (id, address) = text.split_once('=').expect("ID=HOST:PORT");
        (id.parse().expect("a number"), address.to_string())
    };
    let members = argument().split(',').map(member).collect::<BTreeMap<u64, String>>();
    let data_dir = PathBuf::from(argument());
    LocalSet::new().block_on(&runtime, run(id, members, data_dir));
}

async fn run(id: u64, members: BTreeMap<u64, String>, data_dir: PathBuf) {
    let wake = Arc::new(Notify::new());
    let listen = Listen::Address(members.get(&id).expect("NUMBER is one of the ids").clone());
    let options = NodeOptions {
        id,
        members,
        cluster: "bench".into(),
        data_dir: Some(data_dir),
        listen,
        advertise: None,
        tuning: tuning(),
        tls: None,
        takes_snapshots: false,
        has_objects: false,
        client_socket: None,
        durable_applied: None,
        has_durable_state: false,
        takes_bookmarks: false,
        known_version: 1,
        checks_replays: false,
        logger: slog::Logger::root(slog::Discard, slog::o!()),
        dispatch: tracing::Dispatch::none(),
        metadata: None,
        joins: None,
        faults: None,
    };
    let spawned = driver::spawn(options, Box::new(Waker(wake.clone()))).expect("a thread");
    let application = Rc::new(Application { port: spawned.port, waiting: RefCell::default() });
    let draining = spawn_local(drain(application.clone(), wake));
    let (sender, mut commands) = mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    while let Some(command) = commands.recv().await {
        load(&application, &command).await;
    }
    draining.abort();
}

/// The defaults of Python's `Config`.
fn tuning() -> Tuning {
    Tuning {
        election_timeout: Duration::from_secs(1),
        heartbeat_interval: Duration::from_millis(100),
        max_entry_bytes: 8 << 20,
        max_message_bytes: 1 << 20,
        max_inflight_messages: 32,
        max_uncommitted_bytes: 256 << 20,
        max_unapplied_bytes: 64 << 20,
        entry_cache_bytes: 64 << 20,
        snapshot_entries: u64::MAX,
        snapshot_bytes: u64::MAX,
        snapshot_trail: 10_000,
        log_bytes: 256 << 20,
        retention: None,
        remembered_retention_memory_bytes: None,
        snapshot_rate: 64 << 20,
        handshake_timeout: Duration::from_secs(5),
        max_clients: 4096,
        max_clients_per_address: 1024,
        insecure: false,
        admin_from: AdminFrom::Localhost,
        absence_timeout: Duration::from_secs(300),
        release_locks_on_exit: true,
        join_only: false,
    }
}

struct Waker(Arc<Notify>);

impl Wake for Waker {
    fn wake(&self) {
        self.0.notify_one();
    }
}

/// The pending proposals, and the queues to and from the node (`port`). With Python, `src/python/bridge` has this role.
struct Application {
    port: Port,
    /// For each client task, the channel that ends its pending proposal. The index is also the proposal's token.
    waiting: RefCell<Vec<Option<oneshot::Sender<()>>>>,
}

impl Application {
    async fn propose(&self, client: usize, value: &[u8]) {
        let (done, wait) = oneshot::channel();
        self.waiting.borrow_mut()[client] = Some(done);
        self.port.inbox.propose(Proposal { token: client as u64, command: Command::new(value), deadline_ns: None });
        wait.await.expect("the node stopped");
    }
}

async fn drain(application: Rc<Application>, wake: Arc<Notify>) {
    let port = &application.port;
    let mut completions = VecDeque::new();
    let mut leader = None;
    loop {
        wake.notified().await;
        port.completions.acknowledge_wake();
        port.completions.take(&mut completions);
        for completion in completions.drain(..) {
            match completion {
                Completion::Apply { entries, through, bytes } => {
                    let mut waiting = application.waiting.borrow_mut();
                    for token in entries.iter().filter_map(|entry| entry.token) {
                        if let Some(done) = waiting[token as usize].take() {
                            let _ = done.send(());
                        }
                    }
                    port.cursor.set_applied(through);
                    port.completions.mark_applied(bytes);
                    port.inbox.wake_driver();
                }
                Completion::Leadership(leadership) => {
                    if leader.is_none() && leadership.leader.is_some() {
                        println!(r#"{{"ready": true}}"#);
                    }
                    leader = leadership.leader;
                    println!(r#"{{"leader": {}}}"#, leader.map_or("null".into(), |id| id.to_string()));
                }
                Completion::Ended(_, CallEnd::Failed(failure)) => panic!("a proposal failed: {failure:?}"),
                Completion::Stopped { fatal } => panic!("the node stopped: {fatal:?}"),
                _ => {}
            }
        }
    }
}

/// The load of `load.py`: each client keeps one proposal in flight. Proposals that end after the warm-up are measured.
async fn load(application: &Rc<Application>, command: &str) {
    let number = |name| field(command, name).unwrap_or_else(|| panic!("the command has no {name}: {command}"));
    let (clients, seconds) = (number("in_flight") as usize, number("seconds"));
    let begin = Instant::now() + Duration::from_secs_f64(number("warm_up_s"));
    let end = begin + Duration::from_secs_f64(seconds);
    let bytes = number("value_bytes") as usize;
    let value_count = VALUES.min((32 << 20) / bytes);
    let values = Rc::new((0..value_count).map(|_| random(bytes)).collect::<Vec<_>>());
    let (calls, latencies) = (Rc::new(Cell::new(0_usize)), Rc::new(RefCell::new(Vec::new())));
    application.waiting.borrow_mut().resize_with(clients, || None);
    let tasks = (0..clients).map(|client| {
        let (application, values) = (application.clone(), values.clone());
        let (calls, latencies) = (calls.clone(), latencies.clone());
        spawn_local(async move {
            loop {
                let start = Instant::now();
                if start >= end {
                    return;
                }
                application.propose(client, &values[calls.get() % values.len()]).await;
                calls.set(calls.get() + 1);
                let now = Instant::now();
                if (begin..end).contains(&now) {
                    latencies.borrow_mut().push((now - start).as_secs_f64() * 1000.0);
                }
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.expect("a client");
    }
    let mut latencies = latencies.take();
    latencies.sort_by(f64::total_cmp);
    let quantile = |q: f64| latencies.get((latencies.len() as f64 * q) as usize).copied().unwrap_or_default();
    println!(
        r#"{{"found": {{"rate": {}, "p50_ms": {}, "p99_ms": {}, "calls": {}}}}}"#,
        latencies.len() as f64 / seconds,
        quantile(0.5),
        quantile(0.99),
        calls.get()
    );
}

fn random(bytes: usize) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect()
}

/// Reads a number from a line of JSON in which each name occurs once.
fn field(json: &str, name: &str) -> Option<f64> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    rest.split([',', '}']).next()?.trim().parse().ok()
}
