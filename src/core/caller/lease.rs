//! The safety margins and renewal times of leases (rule L1). All times are in nanoseconds of the holder's own clock.
//!
//! A claim expires when its `ttl` has passed since the leader timestamped its holder's last command. The holder does
//! not know that timestamp, so it measures from before it sent the command. Its *lease* is the part of the `ttl` on
//! which it relies.
//!
//! The application's event loop sends the renewals. Another thread would keep a lock alive for a stalled application.

/// The largest error of a clock's speed, in thousandths. NTP does not slew the clock of leases, and quartz clocks are
/// more exact than this.
const DRIFT_PER_MILLE: u64 = 2;

/// The end of `ttl` in which cancelled work can end before another holder gets the lock, in thousandths.
const GRACE_PER_MILLE: u64 = 100;

/// The part of `ttl` that must remain when work begins, in thousandths. With less, the lock could be lost before the
/// next renewal.
const INITIAL_PER_MILLE: u64 = 350;

/// The longest interval between two checks of the leases. One timer for the end of a lease would fire too late, because
/// timers of an event loop stop while the machine sleeps.
const CHECK_INTERVAL_MAX_NS: u64 = 250_000_000;
const CHECKS_PER_TTL: u64 = 20;

/// For how long a holder relies on its lock after it sent a command that was applied. Both its clock and the leader's
/// may drift.
pub fn length_ns(ttl_ns: u64) -> u64 {
    ttl_ns / 1000 * (1000 - GRACE_PER_MILLE - 2 * DRIFT_PER_MILLE)
}

/// How much of a lease must remain when work under it begins. `delay_ns` is the expected delay of the event loop.
/// The margin is halved for each of the `renewals` that the claim has waited for, so that work begins even if all
/// renewals are slow.
pub fn initial_margin_ns(ttl_ns: u64, delay_ns: u64, renewals: u32) -> u64 {
    (ttl_ns / 1000 * INITIAL_PER_MILLE).max(delay_ns.min(ttl_ns / 2)).checked_shr(renewals).unwrap_or(0)
}

/// When to renew: a third of `ttl` after the newest applied command was sent (`renewed_ns`), or sooner if the event
/// loop runs late by `delay_ns`.
///
/// `sent_ns` is when the last renewal was sent. Without an answer, the backoff before each further one doubles, so that
/// few of them are sent during an outage.
pub fn renewal_due_ns(ttl_ns: u64, delay_ns: u64, renewed_ns: u64, sent_ns: u64) -> u64 {
    let interval_ns = (ttl_ns / 3).saturating_sub(delay_ns).max(ttl_ns / CHECKS_PER_TTL);
    renewed_ns.saturating_add(interval_ns.max(sent_ns.saturating_sub(renewed_ns).saturating_mul(2)))
}

/// The interval between two checks of the leases, of which the shortest has this `ttl`.
pub fn check_interval_ns(ttl_ns: u64) -> u64 {
    (ttl_ns / CHECKS_PER_TTL).min(CHECK_INTERVAL_MAX_NS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l1_a_lease_ends_before_its_ttl() {
        assert_eq!(length_ns(10_000), 8960);
    }

    #[test]
    fn the_initial_margin_grows_with_the_delay_and_halves_with_each_renewal() {
        assert_eq!([0, 4000, 9000].map(|delay| initial_margin_ns(10_000, delay, 0)), [3500, 4000, 5000]);
        assert_eq!([1, 2, 64].map(|renewals| initial_margin_ns(10_000, 0, renewals)), [1750, 875, 0]);
    }

    #[test]
    fn renewals_come_sooner_on_a_late_loop_and_back_off_without_an_answer() {
        assert_eq!([0, 1000, 9000].map(|delay| renewal_due_ns(9000, delay, 100, 100)), [3100, 2100, 550]);
        assert_eq!([3100, 6100].map(|sent| renewal_due_ns(9000, 0, 100, sent)), [6100, 12_100]);
    }
}
