//! The two clocks of a simulated machine, which drift. Boottime is a monotonic clock that includes suspend, so it jumps
//! when the machine sleeps. The wall clock can be set. The clock of a client without a replica only drifts.

use fastrand::Rng;

use crate::engine::Now;

/// Virtual nanoseconds since the beginning of the run.
pub type Time = u64;

pub const MS: Time = 1_000_000;

pub const SECOND: Time = 1000 * MS;

const PER_MILLION: u64 = 1_000_000;

/// The largest error of a clock's speed that locks allow, in parts per million (`DRIFT_PER_MILLE` in `caller::lease`).
pub const DRIFT_PPM_MAX: i64 = 2000;

/// One machine's clocks.
#[derive(Clone, Debug)]
pub struct Clock {
    boottime_base_ns: u64,
    wall_base_ns: u64,
    /// The clocks' speed: this many of their nanoseconds pass in [`PER_MILLION`] virtual ones.
    rate: u64,
}

impl Clock {
    /// Clocks that begin at random times.
    pub fn new(rng: &mut Rng) -> Self {
        Self {
            boottime_base_ns: rng.u64(SECOND..1_000_000 * SECOND),
            wall_base_ns: 1_700_000_000 * SECOND + rng.u64(0..100 * SECOND),
            rate: PER_MILLION.saturating_add_signed(rng.i64(-DRIFT_PPM_MAX..DRIFT_PPM_MAX)),
        }
    }

    /// The clocks as a process reads them at `time`.
    pub fn now(&self, time: Time) -> Now {
        let elapsed = self.elapsed(time);
        Now { boottime_ns: self.boottime_base_ns + elapsed, wall_ns: self.wall_base_ns + elapsed }
    }

    /// The virtual time at which this machine's boottime reaches `boottime_ns`.
    pub fn time_of(&self, boottime_ns: u64) -> Time {
        let elapsed = boottime_ns.saturating_sub(self.boottime_base_ns);
        // Add 1 ns, because the division rounds down: the clock must have reached that time.
        scaled(elapsed, PER_MILLION, self.rate).saturating_add(1)
    }

    /// The machine slept, or was moved to another host: its boottime jumps ahead.
    pub fn jump(&mut self, boottime_ns: u64) {
        self.boottime_base_ns += boottime_ns;
    }

    /// Sets the wall clock forward or back.
    pub fn shift_wall(&mut self, by_ns: i64) {
        self.wall_base_ns = self.wall_base_ns.saturating_add_signed(by_ns);
    }

    /// The machine was rebooted: its boottime restarts from a random value.
    pub fn reboot(&mut self, rng: &mut Rng) {
        self.boottime_base_ns = rng.u64(SECOND..1_000_000 * SECOND);
    }

    fn elapsed(&self, time: Time) -> u64 {
        scaled(time, self.rate, PER_MILLION)
    }
}

/// The clock of a client without a replica. It shows 0 when the run begins. By default, it shows the virtual time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientClock {
    /// How much faster it runs than virtual time, in parts per million. It is negative for a slow clock.
    pub drift_ppm: i64,
}

impl ClientClock {
    /// What the clock shows at `time`.
    pub fn now_ns(self, time: Time) -> u64 {
        scaled(time, self.rate(), PER_MILLION)
    }

    /// The first virtual time at which the clock has reached `clock_ns`.
    pub fn time_of(self, clock_ns: u64) -> Time {
        let rounded_down = scaled(clock_ns, PER_MILLION, self.rate());
        rounded_down.saturating_add(u64::from(self.now_ns(rounded_down) < clock_ns))
    }

    fn rate(self) -> u64 {
        PER_MILLION.saturating_add_signed(self.drift_ppm)
    }
}

/// `time * numerator / denominator`, rounded down, without an overflow of the product.
fn scaled(time: u64, numerator: u64, denominator: u64) -> u64 {
    (time / denominator).saturating_mul(numerator).saturating_add(time % denominator * numerator / denominator)
}
