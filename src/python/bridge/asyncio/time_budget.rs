//! `Share`: how long a node may work in one turn of an event loop that it shares with an application.
//!
//! A busy loop may turn only a few times a second. With one [`SLICE`] in each turn, the node would fall ever further
//! behind. So while work is left, its slices grow with the time that the other tasks take. The node begins with a fifth
//! of the loop's time, and takes up to four fifths while its backlog of entries keeps growing.

use std::time::Duration;

/// How long a slice may block a loop that is not busy. A single call of `apply` may take longer.
pub const SLICE: Duration = Duration::from_micros(500);

/// Before any doubling, the other tasks keep at least this many times the node's time.
const OTHERS_FACTOR: u32 = 4;

/// The longest slice before any doubling.
const BASE_SLICE_MAX: Duration = Duration::from_millis(50);

const DOUBLINGS_MAX: u64 = 4;

const SLICE_MAX: Duration = Duration::from_millis(200);

/// The slices double after each such period in which the backlog has grown, and halve after each in which it was empty.
const PERIOD_NS: u64 = 250_000_000;

/// Why a slice has ended.
#[derive(Clone, Copy, Default)]
pub enum SliceEnd {
    /// No work is left.
    #[default]
    Finished,
    /// Entries wait for the database. That time is not taken by other tasks, so it must not lengthen the next slice.
    Paused,
    /// Its time was over.
    WorkLeft {
        /// When it ended.
        at_ns: u64,
        /// The size of the entries that are delivered and not applied.
        backlog_bytes: usize,
        /// Whether the driver holds further entries back, so that this size cannot grow.
        is_backlog_full: bool,
    },
}

/// The recent turns of a node's loop.
#[derive(Default)]
pub struct Share {
    last_end: SliceEnd,
    last_length: Duration,
    /// How long the work that a slice had left has waited the last time.
    waited_ns: u64,
    doublings: u64,
    period: Period,
}

/// The time in which the backlog is currently observed.
#[derive(Default)]
struct Period {
    start_ns: u64,
    start_bytes: usize,
    has_caught_up: bool,
}

impl Share {
    /// The length of the slice that begins now.
    pub fn begin(&mut self, now_ns: u64) -> Duration {
        self.last_length = match self.last_end {
            SliceEnd::Finished => SLICE,
            SliceEnd::Paused => self.last_length,
            SliceEnd::WorkLeft { at_ns, .. } => self.length_after(now_ns.saturating_sub(at_ns)),
        };
        self.last_length
    }

    /// The length of a slice whose work has waited `waited_ns` for the loop's other tasks. The shorter of the last two
    /// waits counts, so that a single long turn, as for a garbage collection, has no effect.
    fn length_after(&mut self, waited_ns: u64) -> Duration {
        let others = Duration::from_nanos(waited_ns.min(self.waited_ns));
        self.waited_ns = waited_ns;
        let base = (others / OTHERS_FACTOR).min(BASE_SLICE_MAX);
        (base * (1 << self.doublings)).clamp(SLICE, SLICE_MAX)
    }

    /// The slice has ended.
    pub fn end(&mut self, end: SliceEnd) {
        self.last_end = end;
        match end {
            SliceEnd::Finished => self.period.has_caught_up = true,
            SliceEnd::Paused => {}
            SliceEnd::WorkLeft { at_ns, backlog_bytes, is_backlog_full } => {
                self.follow_backlog(at_ns, backlog_bytes, is_backlog_full)
            }
        }
    }

    /// Adjusts `doublings` to the backlog of `bytes`, once a period is over. A full backlog counts as growing.
    fn follow_backlog(&mut self, now_ns: u64, bytes: usize, is_full: bool) {
        let periods = now_ns.saturating_sub(self.period.start_ns) / PERIOD_NS;
        if periods == 0 {
            return;
        }
        if self.period.has_caught_up || bytes == 0 {
            self.doublings = self.doublings.saturating_sub(periods);
        } else if is_full || bytes > self.period.start_bytes {
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        }
        self.period = Period { start_ns: now_ns, start_bytes: bytes, has_caught_up: false };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// A loop whose other tasks take 100 ms of each turn. Applying takes a nanosecond for each byte.
    #[derive(Default)]
    struct BusyLoop {
        share: Share,
        now_ns: u64,
        backlog_ns: u64,
    }

    impl BusyLoop {
        /// Runs 100 turns, while new entries need this part of all time. Returns the longest slice.
        fn run(&mut self, load_percent: u64) -> Duration {
            (0..100).map(|_| self.turn(load_percent)).max().unwrap()
        }

        fn turn(&mut self, load_percent: u64) -> Duration {
            let length = self.share.begin(self.now_ns);
            let worked_ns = self.backlog_ns.min(length.as_nanos() as u64);
            self.now_ns += worked_ns;
            self.backlog_ns -= worked_ns;
            self.share.end(match self.backlog_ns as usize {
                0 => SliceEnd::Finished,
                backlog_bytes => SliceEnd::WorkLeft { at_ns: self.now_ns, backlog_bytes, is_backlog_full: false },
            });
            self.now_ns += 100 * MS;
            self.backlog_ns += (worked_ns + 100 * MS) * load_percent / 100;
            length
        }
    }

    #[test]
    fn the_share_follows_the_load() {
        let mut busy = BusyLoop::default();
        busy.run(60);
        assert!(busy.backlog_ns < 1000 * MS);
        busy.run(5);
        assert_eq!(busy.run(5), Duration::from_millis(25));
    }

    #[test]
    fn an_overload_does_not_block_the_loop() {
        assert_eq!(BusyLoop::default().run(300), SLICE_MAX);
    }

    #[test]
    fn a_pause_changes_no_slice() {
        let mut busy = BusyLoop { backlog_ns: 60_000 * MS, ..BusyLoop::default() };
        busy.run(0);
        let length = busy.share.begin(busy.now_ns);
        assert!(SLICE < length && length < SLICE_MAX);
        busy.share.end(SliceEnd::Paused);
        assert_eq!(busy.share.begin(busy.now_ns + 60_000 * MS), length);
    }
}
