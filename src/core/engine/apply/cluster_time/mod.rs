//! Cluster time: the leader writes a timestamp into each entry, and timestamps never decrease along the log. Locks,
//! sessions and keys expire by these timestamps, so each expires at the same entry on every replica.
//!
//! | module | what it is |
//! |---|---|
//! | `carried_time` | each replica's estimate of the time, from which a new leader continues |
//! | `leader_changes` | exchanges these estimates with the peers |

pub(in crate::engine) mod carried_time;
pub(in crate::engine) mod leader_changes;

/// The machine's two clocks. The driver reads them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Nanoseconds of a monotonic clock that includes suspend.
    pub boottime_ns: u64,
    /// Nanoseconds since the Unix epoch. This clock can jump, so timestamps do not depend on it.
    pub wall_ns: u64,
}

impl Now {
    /// The wall-clock time at boottime 0. It changes only when the wall clock is set or slewed. `None` if the wall
    /// clock reads 0.
    pub fn epoch_ns(&self) -> Option<i64> {
        let wall_ns = i64::try_from(self.wall_ns).ok()?;
        let boottime_ns = i64::try_from(self.boottime_ns).ok()?;
        (wall_ns > 0).then(|| wall_ns.saturating_sub(boottime_ns))
    }

    /// How far this machine's wall clock is ahead of the cluster's; negative if it is behind. `others` are the
    /// [`Self::epoch_ns`] of the peers. The cluster's wall-clock time is the median of all clocks, so that one wrong
    /// clock changes nothing. With an even number of clocks, it is the later of the two middle ones. So a clock that is
    /// behind does not set the cluster's time back. If it did, timers would try to fire again for times that have
    /// passed. Returns 0 if this machine has no valid wall clock.
    pub fn clock_skew_ns(&self, others: impl Iterator<Item = i64>) -> i64 {
        let Some(own) = self.epoch_ns() else { return 0 };
        let mut all: Vec<_> = others.chain([own]).collect();
        all.sort_unstable();
        all.get(all.len() / 2).map_or(0, |median| own.saturating_sub(*median))
    }
}

/// Computes a leader's timestamps: cluster time at its election, plus the time since then.
#[derive(Debug, Default)]
pub struct Timestamper(Option<LeaderTerm>);

/// One term as the leader.
#[derive(Debug)]
struct LeaderTerm {
    term: u64,
    /// The timestamp at the beginning of the term.
    base_ns: u64,
    /// Boottime at the beginning of the term.
    since_ns: u64,
    newest_ns: u64,
}

impl Timestamper {
    /// Whether [`Self::begin_term`] was called for `term`.
    pub fn is_in_term(&self, term: u64) -> bool {
        self.0.as_ref().is_some_and(|last| last.term == term)
    }

    /// Begins `term` as the leader. `log_ns` is the last timestamp in this node's log, plus the time that is known to
    /// have passed since ([`carried_time`]). Timestamps of overwritten entries are ignored, even if this node
    /// wrote them. An isolated leader's timestamps can be far ahead: continuing from them would expire locks and
    /// sessions at once.
    pub fn begin_term(&mut self, term: u64, log_ns: u64, now: Now) {
        self.0 = Some(LeaderTerm { term, base_ns: log_ns, since_ns: now.boottime_ns, newest_ns: log_ns });
    }

    /// The boottime at which this node's timestamps reach `timestamp_ns` in `term`; `u64::MAX` if `term` is not the
    /// term of the last [`Self::begin_term`].
    pub fn boottime_at_timestamp_ns(&self, term: u64, timestamp_ns: u64) -> u64 {
        let last = self.0.as_ref().filter(|last| last.term == term);
        last.map_or(u64::MAX, |last| last.since_ns.saturating_add(timestamp_ns.saturating_sub(last.base_ns)))
    }

    /// Continues from `timestamp_ns`, if that is later than the newest timestamp.
    pub fn raise_to(&mut self, timestamp_ns: u64) {
        if let Some(last) = self.0.as_mut().filter(|last| last.newest_ns < timestamp_ns) {
            last.base_ns = last.base_ns.saturating_add(timestamp_ns - last.newest_ns);
            last.newest_ns = timestamp_ns;
        }
    }

    /// The timestamp for an entry that this node appends now, in the term of the last [`Self::begin_term`]. It is 0
    /// before the first such call.
    pub fn timestamp(&mut self, now: Now) -> u64 {
        let Some(last) = &mut self.0 else { return 0 };
        let passed_ns = now.boottime_ns.saturating_sub(last.since_ns);
        last.newest_ns = last.newest_ns.max(last.base_ns.saturating_add(passed_ns));
        last.newest_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(boottime_ns: u64) -> Now {
        Now { boottime_ns, wall_ns: 0 }
    }

    #[test]
    fn one_clock_that_is_wrong_does_not_change_the_clusters_date() {
        let ahead_ns =
            |own, others: &[i64]| Now { boottime_ns: 50, wall_ns: own }.clock_skew_ns(others.iter().copied());
        assert_eq!(ahead_ns(1_050, &[]), 0, "without peers, the own clock is the median");
        assert_eq!((ahead_ns(9_050, &[1_000, 1_001]), ahead_ns(1_050, &[9_000, 1_001])), (7_999, -1));
        assert_eq!((ahead_ns(150, &[1_000, 1_001]), ahead_ns(1_050, &[100, 1_001])), (-900, 0));
        assert_eq!((ahead_ns(1_050, &[9_000]), ahead_ns(9_050, &[1_000])), (-8_000, 0), "the later of two");
        assert_eq!(ahead_ns(0, &[1_000]), 0, "a wall clock that reads 0 has no skew");
    }

    #[test]
    fn a_new_leader_goes_on_from_the_last_timestamp_in_its_log_whatever_its_own_clock_says() {
        let mut timestamper = Timestamper::default();
        timestamper.begin_term(2, 5_000, at(100));
        assert_eq!(timestamper.timestamp(at(100)), 5_000);
        assert_eq!(timestamper.timestamp(at(150)), 5_050);
        assert_eq!(timestamper.boottime_at_timestamp_ns(2, 5_060), 160);
        timestamper.begin_term(4, 9_000, at(1_000_000));
        assert_eq!(timestamper.timestamp(at(1_000_000)), 9_000, "time spent as a follower does not count twice");
        assert_eq!(timestamper.timestamp(at(1_000_001)), 9_001);
        assert_eq!(timestamper.boottime_at_timestamp_ns(2, 10_000), u64::MAX, "the node no longer leads in term 2");
    }

    #[test]
    fn timestamps_do_not_decrease_when_the_clock_jumps_back() {
        let mut timestamper = Timestamper::default();
        timestamper.begin_term(1, 0, at(1_000));
        assert_eq!(timestamper.timestamp(at(3_000)), 2_000);
        assert_eq!(timestamper.timestamp(at(500)), 2_000);
    }
}
