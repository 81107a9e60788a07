//! Passes tracing's events and spans, and slog's records, to Python's `logging`.
//!
//! Any thread may log. A record below Python's level costs one atomic load. All other records wait in a bounded queue
//! until the event loop's thread passes them to the logger `aioraft.<subsystem>`.
//!
//! Levels are Python's numbers: 10 is DEBUG, 20 INFO, 30 WARNING and 40 ERROR.
//!
//! | module | what it is |
//! |---|---|
//! | `stall_log` | logs while the event loop is blocked |
//! | `slow_commands` | warns of commands that block the loop for long |

pub mod slow_commands;
pub mod stall_log;

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use aioraft_core::spans;
use parking_lot::Mutex;
use pyo3::prelude::*;
use tracing::field::{Field, Visit};
use tracing::span;
use tracing::subscriber::Interest;

use self::slow_commands::{SlowCommand, SlowCommandLog};
use super::asyncio::loop_waker::LoopWaker;
use crate::interrupts;
use crate::logging::{LogRecord, Loggers, Value, record_from_slog};
use crate::node::health::app_progress_watchdog::BYPASSES_LOOP;
use crate::system::clock;

/// The maximum number of records in the queue; further ones are counted and dropped.
const CAPACITY: usize = 1_000;

/// The shortest time between two reads of the levels of Python's loggers.
const LEVEL_REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The loggers whose levels are read from Python. Records of any other logger are filtered by the level of the last
/// one, `aioraft`.
const SUBSYSTEMS: [&str; 8] = ["client", "driver", "engine", "raft", "spans", "storage", "transport", "aioraft"];

/// Records that the event loop has not handled yet.
pub struct LogQueue {
    records: Mutex<VecDeque<LogRecord>>,
    dropped: AtomicU64,
    is_wake_pending: AtomicBool,
    /// The lowest enabled level of each of `SUBSYSTEMS`. Nothing is enabled until `Logs::refresh_levels` has run.
    thresholds: [AtomicU8; SUBSYSTEMS.len()],
    last_refresh: Mutex<Option<Instant>>,
    waker: Arc<LoopWaker>,
    node_id: u64,
    slow_commands: SlowCommandLog,
}

// slog requires these traits. They hold: a panic neither poisons the queue's locks nor leaves a record half written.
impl std::panic::UnwindSafe for LogQueue {}
impl std::panic::RefUnwindSafe for LogQueue {}

impl LogQueue {
    /// An empty queue for the records of one node. New records wake the event loop.
    pub fn new(waker: Arc<LoopWaker>, node_id: u64) -> Self {
        Self {
            records: Mutex::default(),
            dropped: AtomicU64::new(0),
            is_wake_pending: AtomicBool::new(false),
            thresholds: std::array::from_fn(|_| AtomicU8::new(u8::MAX)),
            last_refresh: Mutex::default(),
            waker,
            node_id,
            slow_commands: SlowCommandLog::default(),
        }
    }

    /// Whether Python's logger for `target` is enabled for `level`.
    pub fn is_enabled_for(&self, target: &str, level: u8) -> bool {
        level >= self.thresholds[subsystem_position(target)].load(Ordering::Relaxed)
    }

    /// Queues a warning about a slow command of this `group`, unless one was logged recently.
    #[cold]
    pub fn warn_of_slow_command(&self, slow: SlowCommand, group: Option<&str>) {
        if let Some(warning) = self.slow_commands.warning(slow, group) {
            self.push(warning);
        }
    }

    /// Queues a record. If it has no field `node`, inserts this queue's node id as its first field.
    fn push(&self, mut record: LogRecord) {
        if record.fields.iter().all(|(name, _)| name != "node") {
            record.fields.insert(0, (Cow::Borrowed("node"), Value::Uint(self.node_id)));
        }
        let mut records = self.records.lock();
        if records.len() >= CAPACITY {
            drop(records);
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        records.push_back(record);
        drop(records);
        if !self.is_wake_pending.swap(true, Ordering::AcqRel) {
            self.waker.wake_for_logs();
        }
    }

    /// Lets the next record wake the event loop again. Call this before the loop's last check of the queue: a record
    /// that arrives between that check and this call would not wake it.
    pub fn acknowledge(&self) {
        self.is_wake_pending.store(false, Ordering::Release);
    }

    /// Whether no record waits.
    pub fn is_empty(&self) -> bool {
        self.records.lock().is_empty()
    }

    /// Removes the oldest record. If the queue is empty and records were dropped, returns a warning with their number.
    fn pop(&self) -> Option<LogRecord> {
        if let Some(record) = self.records.lock().pop_front() {
            return Some(record);
        }
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        (dropped > 0).then(|| LogRecord {
            level: 30,
            target: "driver".to_owned(),
            message: format!("{dropped} log records were dropped: the event loop was too busy to take them"),
            fields: vec![
                (Cow::Borrowed("node"), Value::Uint(self.node_id)),
                (Cow::Borrowed("dropped"), Value::Uint(dropped)),
            ],
            file: None,
            line: 0,
            wall_ns: clock::wall_ns(),
        })
    }
}

/// Connects the queue with Python's `logging`. Only the loop's thread uses this.
pub struct Logs {
    /// The records of all threads.
    pub queue: Arc<LogQueue>,
    /// Python's loggers, which get the records.
    pub loggers: Loggers,
}

impl Logs {
    /// Reads the levels of Python's loggers, at most once in [`LEVEL_REFRESH_INTERVAL`]. Returns only KeyboardInterrupt
    /// and SystemExit.
    pub fn refresh_levels(&self, py: Python<'_>) -> PyResult<()> {
        let now = Instant::now();
        {
            let mut last_refresh = self.queue.last_refresh.lock();
            if last_refresh.is_some_and(|last| now.duration_since(last) < LEVEL_REFRESH_INTERVAL) {
                return Ok(());
            }
            *last_refresh = Some(now);
        }
        interrupts::scope(|| {
            for (name, threshold) in SUBSYSTEMS.iter().zip(&self.queue.thresholds) {
                let read = || self.loggers.get(py, name)?.call_method0("getEffectiveLevel")?.extract::<i64>();
                // If the application's logging raises an error here, use the level WARNING.
                let level = interrupts::retry(py, read).map_or(30, |level| level.clamp(0, 255) as u8);
                threshold.store(level, Ordering::Relaxed);
            }
            Ok(())
        })
    }

    /// Passes at most `limit` records to Python.
    pub fn emit(&self, py: Python<'_>, limit: usize) {
        for _ in 0..limit {
            let Some(record) = self.queue.pop() else { return };
            if let Err(error) = self.loggers.handle(py, &record) {
                interrupts::report(py, error, None);
            }
        }
    }
}

fn subsystem_position(target: &str) -> usize {
    SUBSYSTEMS.iter().position(|name| *name == target).unwrap_or(SUBSYSTEMS.len() - 1)
}

/// The subsystem of a tracing target: "driver" for "aioraft_io::driver::peers", "rustls" for "rustls::conn".
/// `aioraft_core::node` and `aioraft_io::system` work for the driver, and log as "driver".
fn subsystem(target: &str) -> &str {
    let mut parts = target.split("::");
    match (parts.next(), parts.next()) {
        (Some("aioraft_core"), Some("node")) | (Some("aioraft_io"), Some("system")) => "driver",
        (Some("aioraft" | "aioraft_core" | "aioraft_io"), Some(inner)) => inner,
        (Some(outer), _) => outer,
        (None, _) => target,
    }
}

/// A tracing subscriber for the driver's threads. Each of the [`spans`] becomes one record when it ends.
pub struct Subscriber {
    queue: Arc<LogQueue>,
    open: Mutex<BTreeMap<u64, OpenSpan>>,
    next_id: AtomicU64,
}

struct OpenSpan {
    metadata: &'static tracing::Metadata<'static>,
    content: FieldCollector,
    begun_ns: u64,
    /// The number of clones of its `tracing::Span`.
    handles: usize,
}

impl Subscriber {
    /// A subscriber that adds its records to `queue`.
    pub fn new(queue: Arc<LogQueue>) -> Self {
        Self { queue, open: Mutex::default(), next_id: AtomicU64::new(1) }
    }

    /// Queues a record. One with the field `BYPASSES_LOOP` must not wait for the event loop, which may be blocked, so
    /// `stall_log` writes it from a thread of its own.
    fn log(&self, metadata: &'static tracing::Metadata<'static>, mut content: FieldCollector) {
        // A simulation must start no threads.
        let bypasses_loop = content.take(BYPASSES_LOOP).is_some() && !self.queue.waker.is_simulated();
        let record = LogRecord {
            level: tracing_level(*metadata.level()),
            target: subsystem(metadata.target()).to_owned(),
            message: content.message,
            fields: content.fields,
            file: metadata.file().map(Cow::Borrowed),
            line: metadata.line().unwrap_or(0),
            wall_ns: clock::wall_ns(),
        };
        if !bypasses_loop || stall_log::log(record.clone()).is_err() {
            self.queue.push(record);
        }
    }

    /// Logs the duration of a span that has ended, unless it was shorter than the span's own field `SLOW_MS`.
    fn log_span(&self, OpenSpan { metadata, mut content, begun_ns, .. }: OpenSpan) {
        let duration_ms = (clock::now_ns().saturating_sub(begun_ns) / 1_000) as f64 / 1e3;
        if matches!(content.take(spans::SLOW_MS), Some(Value::Uint(slow_ms)) if duration_ms < slow_ms as f64) {
            return;
        }
        content.message = format!("{} took {duration_ms:.1} ms", metadata.name());
        content.fields.push((Cow::Borrowed("span"), Value::Text(metadata.name().to_owned())));
        content.fields.push((Cow::Borrowed("duration_ms"), Value::Float(duration_ms)));
        self.log(metadata, content);
    }
}

fn tracing_level(level: tracing::Level) -> u8 {
    match level {
        tracing::Level::ERROR => 40,
        tracing::Level::WARN => 30,
        tracing::Level::INFO => 20,
        tracing::Level::DEBUG => 10,
        tracing::Level::TRACE => 5,
    }
}

impl tracing::Subscriber for Subscriber {
    fn register_callsite(&self, _: &'static tracing::Metadata<'static>) -> Interest {
        // Neither `always` nor `never`: Python's levels may change while the program runs.
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        (metadata.is_event() || metadata.target() == spans::TARGET)
            && self.queue.is_enabled_for(subsystem(metadata.target()), tracing_level(*metadata.level()))
    }

    fn new_span(&self, span: &span::Attributes<'_>) -> span::Id {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut content = FieldCollector::default();
        span.record(&mut content);
        self.open
            .lock()
            .insert(id, OpenSpan { metadata: span.metadata(), content, begun_ns: clock::now_ns(), handles: 1 });
        span::Id::from_u64(id)
    }

    fn record(&self, id: &span::Id, fields: &span::Record<'_>) {
        self.open.lock().entry(id.into_u64()).and_modify(|span| fields.record(&mut span.content));
    }

    fn clone_span(&self, id: &span::Id) -> span::Id {
        self.open.lock().entry(id.into_u64()).and_modify(|span| span.handles += 1);
        id.clone()
    }

    /// Drops one handle of a span. The last one ends the span, which is then logged.
    fn try_close(&self, id: span::Id) -> bool {
        let ended = match self.open.lock().entry(id.into_u64()).and_modify(|span| span.handles -= 1) {
            Entry::Occupied(span) if span.get().handles == 0 => span.remove(),
            _ => return false,
        };
        self.log_span(ended);
        true
    }

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let mut content = FieldCollector::default();
        event.record(&mut content);
        self.log(event.metadata(), content);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct FieldCollector {
    message: String,
    fields: Vec<(Cow<'static, str>, Value)>,
}

impl FieldCollector {
    /// Stores a field. A span may record a field again, and the newer value replaces the older.
    fn put(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.to_string();
        } else {
            self.take(field.name());
            self.fields.push((Cow::Borrowed(field.name()), value));
        }
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        let at = self.fields.iter().position(|(known, _)| known == name)?;
        Some(self.fields.remove(at).1)
    }
}

impl Visit for FieldCollector {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, Value::Text(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, Value::Text(value.to_owned()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, Value::Int(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, Value::Uint(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, Value::Float(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, Value::Bool(value));
    }
}

/// A slog drain that logs raft-rs as `aioraft.raft`.
pub struct RaftDrain(pub Arc<LogQueue>);

const RAFT: &str = "raft";

/// Info records of raft-rs are debug records here: the driver itself logs leaders and connections.
fn slog_level(level: slog::Level) -> u8 {
    match level {
        slog::Level::Critical => 50,
        slog::Level::Error => 40,
        slog::Level::Warning => 30,
        slog::Level::Info => 10,
        slog::Level::Debug | slog::Level::Trace => 5,
    }
}

impl slog::Drain for RaftDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, values: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let level = slog_level(record.level());
        if !self.0.is_enabled_for(RAFT, level) {
            return Ok(());
        }
        self.0.push(record_from_slog(RAFT, level, record, values));
        Ok(())
    }

    fn is_enabled(&self, level: slog::Level) -> bool {
        self.0.is_enabled_for(RAFT, slog_level(level))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(level: u8) -> Arc<LogQueue> {
        let queue = LogQueue::new(Arc::new(LoopWaker::new().unwrap()), 7);
        for threshold in &queue.thresholds {
            threshold.store(level, Ordering::Relaxed);
        }
        Arc::new(queue)
    }

    #[test]
    fn a_tracing_event_keeps_its_fields() {
        let queue = queue(20);
        tracing::subscriber::with_default(Subscriber::new(Arc::clone(&queue)), || {
            tracing::info!(target: "aioraft_io::driver::peers", peer = 3_u64, up = true, who = "x", "connected");
            tracing::debug!("not wanted");
            let _span = tracing::info_span!("ignored").entered();
        });
        let record = queue.pop().unwrap();
        assert_eq!((record.level, record.target.as_str(), record.message.as_str()), (20, "driver", "connected"));
        let fields: Vec<_> = record.fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(fields, ["node=7", "peer=3", "up=true", "who=x"]);
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn a_slog_record_keeps_its_fields_and_info_becomes_debug() {
        let queue = queue(10);
        let logger = slog::Logger::root(RaftDrain(Arc::clone(&queue)), slog::o!("raft_id" => 7));
        slog::info!(logger, "became leader at term {}", 5; "term" => 5);
        slog::debug!(logger, "not wanted");
        let record = queue.pop().unwrap();
        assert_eq!(
            (record.level, record.target.as_str(), record.message.as_str()),
            (10, "raft", "became leader at term 5")
        );
        let fields: Vec<_> = record.fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(fields, ["node=7", "term=5", "raft_id=7"]);
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn records_beyond_the_capacity_are_dropped_and_counted() {
        let queue = queue(0);
        tracing::subscriber::with_default(Subscriber::new(Arc::clone(&queue)), || {
            for number in 0..CAPACITY + 5 {
                tracing::warn!(number, "again");
            }
        });
        for _ in 0..CAPACITY {
            assert_eq!(queue.pop().unwrap().message, "again");
        }
        assert!(queue.pop().unwrap().message.starts_with("5 log records were dropped"));
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn targets_name_their_subsystem() {
        assert_eq!(subsystem("aioraft_io::driver::peers"), "driver");
        assert_eq!(subsystem("aioraft_core::node::events"), "driver");
        assert_eq!(subsystem("aioraft"), "aioraft");
        assert_eq!(subsystem("rustls::conn"), "rustls");
    }
}
