//! Logs commands that block the event loop for long.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::logging::{LogRecord, Value};
use crate::system::clock;

/// A command that takes longer than this is slow.
const SLOW_NS: u64 = 1_000_000_000;

/// The shortest time between two warnings of a node.
const WARNING_INTERVAL_NS: u64 = 10_000_000_000;

/// An entry that was slow to apply, or a batch whose entries were not timed separately.
pub struct SlowCommand {
    first: u64,
    last: u64,
    begun_ns: u64,
    ended_ns: u64,
}

impl SlowCommand {
    /// The entries from index `first` through `last`, if they were slow.
    #[inline]
    pub fn if_slow(first: u64, last: u64, begun_ns: u64, ended_ns: u64) -> Option<Self> {
        (ended_ns.saturating_sub(begun_ns) > SLOW_NS).then_some(Self { first, last, begun_ns, ended_ns })
    }
}

/// The rate limit of the warnings, which all groups of a node share.
#[derive(Default)]
pub struct SlowCommandLog {
    next_warning_ns: AtomicU64,
    suppressed: AtomicU64,
}

impl SlowCommandLog {
    /// The warning about `slow`; `None` if the last one is too recent. `group` is the name of its group in messages.
    pub fn warning(&self, slow: SlowCommand, group: Option<&str>) -> Option<LogRecord> {
        let SlowCommand { first, last, begun_ns, ended_ns } = slow;
        if ended_ns < self.next_warning_ns.load(Relaxed) {
            self.suppressed.fetch_add(1, Relaxed);
            return None;
        }
        self.next_warning_ns.store(ended_ns.saturating_add(WARNING_INTERVAL_NS), Relaxed);
        let entries = if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") };
        let group = group.map_or_else(String::new, |name| format!(" of {name}"));
        let suppressed = match self.suppressed.swap(0, Relaxed) {
            0 => String::new(),
            count => format!(" ({count} more since the last warning)"),
        };
        let duration_ms = ((ended_ns - begun_ns) / 1_000_000) as f64;
        let seconds = duration_ms / 1e3;
        Some(LogRecord {
            level: 30,
            target: "apply".to_owned(),
            message: format!("applying {entries}{group} took {seconds:.1} s, and blocked the event loop{suppressed}"),
            fields: vec![("index".into(), Value::Uint(first)), ("duration_ms".into(), Value::Float(duration_ms))],
            file: None,
            line: 0,
            wall_ns: clock::wall_ns(),
        })
    }
}
