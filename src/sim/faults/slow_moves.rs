//! Groups that are slow to move while the autoscaler shuts machines down.

use std::ops::Range;

use fastrand::Rng;

use super::gray_failures::{FAULTS_BEGIN, SLOW_SNAPSHOTS_ARRIVE};
use crate::engine::{GroupId, MAIN_LOG};
use crate::plan::{Plan, pick};
use crate::world::World;
use crate::world::clock::{SECOND, Time};

/// Snapshots that begin in this time are slow. Later ones are not, so that all moves end before the run does.
const SLOW: Range<Time> = 29 * SECOND..34 * SECOND;

impl Plan {
    /// Gives an autoscaler's cluster groups whose new replicas need a snapshot, which outlasts a hand-over's deadline.
    pub(crate) fn draw_slow_moves(&mut self, rng: &mut Rng) {
        (self.groups, self.replicas) = (2, 3);
        self.move_time = *pick(rng, &[3, 5, 8]) * SECOND;
        self.take_snapshots_every(*pick(rng, &[5, 20]));
    }
}

impl World {
    /// The additional time of a snapshot of this group that is sent now. In a run with `has_slow_snapshots`, a snapshot
    /// that is sent during the faults is delayed until `SLOW_SNAPSHOTS_ARRIVE`.
    pub(crate) fn move_time(&self, group: GroupId) -> Time {
        if self.plan.has_slow_snapshots && self.now >= FAULTS_BEGIN {
            return SLOW_SNAPSHOTS_ARRIVE.saturating_sub(self.now);
        }
        match group != MAIN_LOG && SLOW.contains(&self.now) {
            true => self.plan.move_time,
            false => 0,
        }
    }
}
