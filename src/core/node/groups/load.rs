//! The load of a replica, and the size of its log. Both are updated when the replica is polled, so a group without work
//! costs nothing.

use std::collections::VecDeque;

use crate::engine::ReplicaUsage;

/// The time over which the rate is an average, in seconds. Older commands count exponentially less.
const AVERAGING_WINDOW_S: f64 = 10.0;

/// This many bytes of commands count as one more command in the load, because the leader sends them to all followers.
const BYTES_PER_COMMAND: f64 = 1024.0;

/// The most samples in [`Load::samples`].
const SAMPLES_MAX: usize = 16;

/// The load of one replica.
#[derive(Debug, Default)]
pub struct Load {
    /// When the node starts, it applies the log again through this index. These commands are not new.
    replayed_through: u64,
    commands: u64,
    bytes: u64,
    /// The rates at `updated_ns`.
    commands_per_s: f64,
    bytes_per_s: f64,
    updated_ns: u64,
    /// Samples of the log: an index, and the bytes of all commands applied up to it, both ascending. The first one is
    /// at the beginning of the log, or before it.
    samples: VecDeque<(u64, u64)>,
}

impl Load {
    /// A load of zero. Commands through the index `replayed_through` were committed before the node started, and add no
    /// load.
    pub fn new(replayed_through: u64) -> Self {
        Self { replayed_through, ..Self::default() }
    }

    /// Records what the replica has done until `now_ns`. Returns whether it has applied new commands.
    pub fn update(&mut self, volume: &ReplicaUsage, now_ns: u64) -> bool {
        let new_commands = volume.commands.saturating_sub(self.commands);
        let new_bytes = volume.bytes.saturating_sub(self.bytes);
        (self.commands, self.bytes) = (volume.commands, volume.bytes);
        let has_worked = new_commands > 0 && volume.applied > self.replayed_through;
        if has_worked {
            let decay = self.decay(now_ns);
            self.commands_per_s = self.commands_per_s * decay + new_commands as f64 / AVERAGING_WINDOW_S;
            self.bytes_per_s = self.bytes_per_s * decay + new_bytes as f64 / AVERAGING_WINDOW_S;
            self.updated_ns = now_ns;
        }
        while self.samples.get(1).is_some_and(|(index, _)| *index <= volume.truncated) {
            self.samples.pop_front();
        }
        // The samples divide the log into parts of about the same length.
        let length = volume.applied.saturating_sub(volume.truncated);
        let is_due = |last: &(u64, u64)| volume.applied > last.0 + length / (SAMPLES_MAX as u64 / 2);
        if self.samples.back().is_none_or(is_due) {
            self.samples.push_back((volume.applied, volume.bytes));
        }
        if self.samples.len() > SAMPLES_MAX {
            let mut position = 0;
            self.samples.retain(|_| {
                position += 1;
                position % 2 == 1
            });
        }
        has_worked
    }

    /// The factor by which the rates have decayed since `updated_ns`.
    fn decay(&self, now_ns: u64) -> f64 {
        let ago_s = now_ns.saturating_sub(self.updated_ns) as f64 / 1e9;
        (-ago_s / AVERAGING_WINDOW_S).exp()
    }

    /// Commands applied per second, as a moving average.
    pub fn commands_per_s(&self, now_ns: u64) -> f64 {
        self.commands_per_s * self.decay(now_ns)
    }

    /// The group's load: commands per second, where every [`BYTES_PER_COMMAND`] bytes count as one more command.
    pub fn per_s(&self, now_ns: u64) -> f64 {
        (self.commands_per_s + self.bytes_per_s / BYTES_PER_COMMAND) * self.decay(now_ns)
    }

    /// An estimate of the size of the commands in the log, in bytes. Between two samples, all commands count as equally
    /// long. What was applied before the node's start is not counted.
    pub fn log_bytes(&self, volume: &ReplicaUsage) -> u64 {
        let next = self.samples.iter().position(|(index, _)| *index > volume.truncated).unwrap_or(self.samples.len());
        let after = self.samples.get(next).copied().unwrap_or((volume.applied, volume.bytes));
        let before = next.checked_sub(1).and_then(|last| self.samples.get(last)).copied().unwrap_or((after.0, 0));
        let fraction = (volume.truncated.saturating_sub(before.0)) as f64 / (after.0 - before.0).max(1) as f64;
        let removed = before.1 + ((after.1 - before.1) as f64 * fraction.min(1.0)) as u64;
        volume.bytes.saturating_sub(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn volume(truncated: u64, applied: u64, bytes: u64) -> ReplicaUsage {
        ReplicaUsage { truncated, applied, commands: applied, bytes, snapshot_bytes: 0 }
    }

    #[test]
    fn the_rate_follows_the_work_and_falls_without_it() {
        let mut load = Load::new(1000);
        load.update(&volume(0, 1000, 0), S);
        assert_eq!(load.commands_per_s(S), 0.0, "the log is applied again after a start");
        for tenth in 1..=600 {
            load.update(&volume(0, 1000 + 5 * tenth, 0), S + tenth * S / 10);
        }
        let rate = load.commands_per_s(61 * S);
        assert!((45.0..55.0).contains(&rate), "{rate}");
        assert!(load.commands_per_s(71 * S) < rate / 2.0);
        assert!(load.commands_per_s(200 * S) < 0.01);
    }

    #[test]
    fn the_size_of_a_log_is_estimated_well_from_few_samples() {
        let mut load = Load::new(0);
        // Each command is a little longer than the one before it.
        let bytes = |index: u64| index * index / 2;
        let mut truncated = 0;
        for index in 1..=50_000 {
            if index % 10_000 == 0 {
                truncated = index - 3_000;
            }
            let volume = volume(truncated, index, bytes(index));
            load.update(&volume, S);
            assert!(load.samples.len() <= SAMPLES_MAX);
            if index % 997 == 0 {
                let (found, exact) = (load.log_bytes(&volume), bytes(index) - bytes(truncated));
                assert!(found.abs_diff(exact) <= exact / 10 + 100, "{found} instead of {exact} at {index}");
            }
        }
    }

    #[test]
    fn a_log_that_a_snapshot_has_replaced_is_empty() {
        let mut load = Load::new(0);
        assert_eq!(load.log_bytes(&volume(1, 1, 0)), 0);
        load.update(&volume(1, 50, 5000), S);
        assert_eq!(load.log_bytes(&volume(1, 50, 5000)), 5000);
        let installed = volume(900, 900, 5000);
        load.update(&installed, S);
        assert_eq!(load.log_bytes(&installed), 0);
        load.update(&volume(900, 901, 5070), S);
        assert_eq!(load.log_bytes(&volume(900, 901, 5070)), 70);
    }
}
