//! `Share`: how long a node may work in one turn of an event loop that it shares with an application.
//!
//! A busy loop may turn only a few times a second. With one [`SLICE`] in each turn, the node would fall ever further
//! behind. So while work is left, its slices grow with the time that the other tasks take.

use std::time::Duration;

/// How long a slice may block a loop that is not busy. A single call of `apply` may take longer.
pub const SLICE: Duration = Duration::from_micros(500);

const SLICE_MAX: Duration = Duration::from_millis(50);

/// The other tasks keep at least this many times the node's time.
const OTHERS_FACTOR: u32 = 4;

/// The recent turns of a node's loop.
#[derive(Default)]
pub struct Share {
    /// When the last slice ended, if it has left work.
    left_work_at_ns: Option<u64>,
    /// How long such work has waited the last time.
    waited_ns: u64,
}

impl Share {
    /// The length of the slice that begins now. A single long turn, as for a garbage collection, does not count.
    pub fn begin(&mut self, now_ns: u64) -> Duration {
        let Some(since_ns) = self.left_work_at_ns.take() else { return SLICE };
        let before_ns = std::mem::replace(&mut self.waited_ns, now_ns.saturating_sub(since_ns));
        (Duration::from_nanos(before_ns.min(self.waited_ns)) / OTHERS_FACTOR).clamp(SLICE, SLICE_MAX)
    }

    /// The slice has ended before its work.
    pub fn leave_work(&mut self, now_ns: u64) {
        self.left_work_at_ns = Some(now_ns);
    }
}
