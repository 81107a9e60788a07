//! `Slice`: times one slice of work on the event loop.

use std::time::{Duration, Instant};

use crate::bridge::logging::slow_commands::SlowCommand;
use crate::bridge::process::clock::{instant, now_ns};

/// A slice reads the clock once in this many steps.
const STEPS_PER_CLOCK_READ: u32 = 4;

/// The time that one call of [`super::run`] may take, and how much of it has passed.
pub(super) struct Slice {
    length: Duration,
    started: Instant,
    /// `started` on the driver's clock.
    started_ns: u64,
    /// The driver's clock at the last `read_clock`.
    pub now_ns: u64,
    steps: u32,
    pub is_over: bool,
}

impl Slice {
    pub fn new(length: Duration) -> Self {
        let started_ns = now_ns();
        Self { length, started: instant(), started_ns, now_ns: started_ns, steps: 0, is_over: false }
    }

    /// Counts a cheap step of work. Only every few steps read the clock.
    pub fn step(&mut self) {
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_CLOCK_READ) {
            self.read_clock();
        }
    }

    /// Reads the clock after these entries were applied. Returns them if they were slow.
    #[inline]
    pub fn time_entries(&mut self, first: u64, last: u64) -> Option<SlowCommand> {
        let begun_ns = self.now_ns;
        self.read_clock();
        SlowCommand::if_slow(first, last, begun_ns, self.now_ns)
    }

    pub fn read_clock(&mut self) {
        let elapsed = instant() - self.started;
        self.now_ns = self.started_ns + nanoseconds(elapsed);
        self.is_over |= elapsed >= self.length;
    }

    pub fn elapsed_ns(&self) -> u64 {
        nanoseconds(instant() - self.started)
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
