//! The messages of `bench_node.py`, for the measured programs in Rust. Each is a line of JSON.

#![allow(dead_code)] // each program uses only a part

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The most different random values that are proposed. They are many, so that compressing the log gains nothing.
const VALUES_MAX: usize = 1024;
const VALUES_BYTES_MAX: usize = 32 << 20;

/// A node's arguments: `NUMBER ID=HOST:PORT,ID=HOST:PORT,... DATA_DIR`.
pub struct Arguments {
    pub id: u64,
    pub members: BTreeMap<u64, String>,
    pub data_dir: PathBuf,
}

impl Arguments {
    pub fn read() -> Self {
        let mut arguments = std::env::args().skip(1);
        let mut argument = || arguments.next().expect("NUMBER ID=HOST:PORT,... DATA_DIR");
        let id = argument().parse().expect("a number");
        let member = |text: &str| {
            let (id, address) = text.split_once('=').expect("ID=HOST:PORT");
            (id.parse().expect("a number"), address.to_string())
        };
        let members = argument().split(',').map(member).collect();
        Self { id, members, data_dir: argument().into() }
    }
}

pub fn report_ready() {
    println!(r#"{{"ready": true}}"#);
}

pub fn report_leader(leader: Option<u64>) {
    println!(r#"{{"leader": {}}}"#, leader.map_or("null".into(), |id| id.to_string()));
}

/// The load of `load.py`: each client keeps one call in flight. Calls that end after the warm-up are measured.
pub struct Load {
    /// The commands in flight.
    pub in_flight: usize,
    /// The commands in each call.
    pub batch: usize,
    values: Vec<Vec<u8>>,
    /// If not 0, the load ends after at least so many calls, however long they take.
    call_limit: usize,
    begin: Instant,
    end: Instant,
    calls: usize,
    latencies_ms: Vec<f64>,
}

impl Load {
    /// Begins the load that a command asks for.
    pub fn begin(command: &str) -> Self {
        let number = |name| parameter(command, name);
        let values = random_values(number("value_bytes") as usize);
        let call_limit = number("calls") as usize;
        let begin = Instant::now() + Duration::from_secs_f64(number("warm_up_s"));
        let end = begin + Duration::from_secs_f64(number("seconds"));
        let (in_flight, batch) = (number("in_flight") as usize, number("batch") as usize);
        Self { in_flight, batch, values, call_limit, begin, end, calls: 0, latencies_ms: Vec::new() }
    }

    /// When the next call begins; `None` if the load is over.
    pub fn next_start(&self) -> Option<Instant> {
        let now = Instant::now();
        let is_running = if self.call_limit > 0 { self.calls < self.call_limit } else { now < self.end };
        is_running.then_some(now)
    }

    /// The value for the next call.
    pub fn value(&self) -> &[u8] {
        &self.values[self.calls % self.values.len()]
    }

    /// Records `count` calls that have begun at `start`, and have just ended.
    pub fn record(&mut self, start: Instant, count: usize) {
        self.calls += count;
        let now = Instant::now();
        if (self.begin..self.end).contains(&now) {
            self.latencies_ms.extend(std::iter::repeat_n((now - start).as_secs_f64() * 1000.0, count));
        }
    }

    pub fn report(&mut self) {
        let latencies_ms = &mut self.latencies_ms;
        latencies_ms.sort_by(f64::total_cmp);
        let quantile = |q: f64| latencies_ms.get((latencies_ms.len() as f64 * q) as usize).copied().unwrap_or_default();
        println!(
            r#"{{"found": {{"rate": {}, "p50_ms": {}, "p99_ms": {}, "calls": {}}}}}"#,
            latencies_ms.len() as f64 / (self.end - self.begin).as_secs_f64(),
            quantile(0.5),
            quantile(0.99),
            self.calls
        );
    }
}

/// Returns the values that a load proposes in turn.
pub fn random_values(value_bytes: usize) -> Vec<Vec<u8>> {
    let random_value = || {
        let mut value = vec![0; value_bytes];
        fastrand::Rng::new().fill(&mut value);
        value
    };
    std::iter::repeat_with(random_value).take(VALUES_MAX.min(VALUES_BYTES_MAX / value_bytes)).collect()
}

/// Returns a field of the `Load` of `load.py` in a command.
pub fn parameter(command: &str, name: &str) -> f64 {
    field(command, name).unwrap_or_else(|| panic!("the command has no {name}: {command}"))
}

/// Reads a number from a line of JSON in which each name occurs once.
fn field(json: &str, name: &str) -> Option<f64> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    rest.split([',', '}']).next()?.trim().parse().ok()
}
