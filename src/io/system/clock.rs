//! Reads the system's clocks for [`Now`]: boottime and the wall clock. Code that only times its own waits and work,
//! such as `bridge`, uses `Instant` instead.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::engine::Now;

/// Nanoseconds of a clock that never goes back, continues while the machine is suspended, and is not slewed by NTP. The
/// safety of locks depends on it (rule L1). `aioraft._binding._runtime._lease_clock` is the same clock for Python.
///
/// On Linux, NTP clients slew CLOCK_MONOTONIC and CLOCK_BOOTTIME (chrony changes their rate by up to a twelfth).
/// CLOCK_MONOTONIC_RAW is not slewed, but stops during suspension, so this function adds the time of suspension to it.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub fn boottime_ns() -> u64 {
    read(rustix::time::ClockId::MonotonicRaw).saturating_add(suspension::suspended_ns())
}

/// The same on macOS, where CLOCK_MONOTONIC_RAW continues during suspension.
#[cfg(target_vendor = "apple")]
pub fn boottime_ns() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `clock_gettime` writes only to `time`, and fails only for clocks that do not exist.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_RAW, &mut time) };
    (time.tv_sec as u64) * 1_000_000_000 + time.tv_nsec as u64
}

/// The same on Windows, whose performance counter includes standby and hibernation, and follows no time server.
#[cfg(windows)]
pub fn boottime_ns() -> u64 {
    use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};

    let mut ticks = 0;
    let mut ticks_per_s = 1;
    // SAFETY: each call writes only to its argument, and cannot fail.
    unsafe {
        QueryPerformanceCounter(&mut ticks);
        QueryPerformanceFrequency(&mut ticks_per_s);
    }
    (ticks as u128 * 1_000_000_000 / ticks_per_s.max(1) as u128) as u64
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn read(clock: rustix::time::ClockId) -> u64 {
    let time = rustix::time::clock_gettime(clock);
    (time.tv_sec as u64) * 1_000_000_000 + time.tv_nsec as u64
}

/// How long the machine was suspended since its start.
#[cfg(any(target_os = "linux", target_os = "android"))]
mod suspension {
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::time::ClockId::{Boottime, Monotonic};

    use super::read;

    /// The resolution of the time of suspension: a smaller increase is ignored. It is also the longest time that
    /// `measure` allows between its readings of the two clocks.
    const RESOLUTION_NS: u64 = 1_000_000;

    static SUSPENDED_NS: AtomicU64 = AtomicU64::new(0);

    /// The time of suspension: CLOCK_BOOTTIME minus CLOCK_MONOTONIC. Both are slewed alike, so nothing else separates
    /// them.
    pub fn suspended_ns() -> u64 {
        let boottime_ns = read(Boottime);
        // Time that passes between the two readings makes the result too low, never too high.
        let seen_ns = boottime_ns.saturating_sub(read(Monotonic));
        let known_ns = SUSPENDED_NS.load(Ordering::Relaxed);
        match seen_ns > known_ns.saturating_add(RESOLUTION_NS) {
            true => measure(),
            false => known_ns,
        }
    }

    #[cold]
    fn measure() -> u64 {
        loop {
            let before_ns = read(Monotonic);
            let boottime_ns = read(Boottime);
            let after_ns = read(Monotonic);
            if after_ns.saturating_sub(before_ns) <= RESOLUTION_NS {
                let suspended_ns = boottime_ns.saturating_sub(after_ns);
                return SUSPENDED_NS.fetch_max(suspended_ns, Ordering::Relaxed).max(suspended_ns);
            }
        }
    }
}

/// Nanoseconds since the Unix epoch. This clock can jump, so no lease depends on it. It is displayed, and `aioraft
/// restore` derives the new log's first index and term from it.
pub fn wall_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}

/// Reads [`boottime_ns`] and [`wall_ns`].
pub fn now() -> Now {
    Now { boottime_ns: boottime_ns(), wall_ns: wall_ns() }
}

/// The clock of all deadlines, in nanoseconds. It continues while the machine is suspended.
pub fn now_ns() -> u64 {
    boottime_ns()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boottime_never_goes_back_and_stays_near_clock_boottime() {
        let mut last_ns = boottime_ns();
        for _ in 0..10_000 {
            let now_ns = boottime_ns();
            assert!(now_ns >= last_ns, "{now_ns} after {last_ns}");
            last_ns = now_ns;
        }
        #[cfg(target_os = "linux")]
        {
            // No kernel slews a clock by more than a tenth.
            let boottime_ns = read(rustix::time::ClockId::Boottime);
            assert!(boottime_ns.abs_diff(last_ns) <= boottime_ns / 10 + 1_000_000_000, "{boottime_ns} and {last_ns}");
        }
    }
}
