//! The clocks of the Python classes: the system's, or those of a simulated machine while its process runs.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::engine::Now;
use crate::system::clock;

/// The clocks during one turn of a simulated process.
#[derive(Clone, Copy)]
pub struct SimulatedClocks {
    /// What the machine's driver would read.
    pub now: Now,
    /// What [`instant`] returns next.
    pub instant: Instant,
    /// How far each call of [`instant`] advances it. Otherwise no slice of work would ever end.
    pub step: Duration,
}

thread_local! {
    static SIMULATED: Cell<Option<SimulatedClocks>> = const { Cell::new(None) };
}

/// Sets the clocks of this thread; `None` for the system's.
pub fn set(clocks: Option<SimulatedClocks>) {
    SIMULATED.set(clocks);
}

/// The driver's clocks.
pub fn now() -> Now {
    SIMULATED.get().map_or_else(clock::now, |it| it.now)
}

/// The clock of all deadlines, in nanoseconds.
pub fn now_ns() -> u64 {
    SIMULATED.get().map_or_else(clock::now_ns, |it| it.now.boottime_ns)
}

/// The clock that times work on the event loop.
pub fn instant() -> Instant {
    let Some(clocks) = SIMULATED.get() else { return Instant::now() };
    set(Some(SimulatedClocks { instant: clocks.instant + clocks.step, ..clocks }));
    clocks.instant
}
