//! The load of a replica, and the size of its log. Both are updated when the replica is polled, so a group without work
//! costs nothing.

use crate::engine::ReplicaUsage;

/// The time over which the rate is an average, in seconds. Older commands count exponentially less.
const AVERAGING_WINDOW_S: f64 = 10.0;

/// This many bytes of commands count as one more command in the load, because the leader sends them to all followers.
const BYTES_PER_COMMAND: f64 = 1024.0;

/// About how many bytes an entry has besides its command.
const ENTRY_OVERHEAD_BYTES: u64 = 10;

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
    /// The usage when the log was last measured, and the bytes of its applied entries then.
    measured: Option<(ReplicaUsage, u64)>,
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

    /// Measures the log if it is new here, or was compacted. `bytes` returns the size of the entries `low..high`.
    pub fn measure_log(&mut self, volume: &ReplicaUsage, bytes: impl FnOnce(u64, u64) -> u64) {
        // `truncated` is the index before the log's first entry.
        if self.measured.is_none_or(|(then, _)| then.truncated != volume.truncated) {
            let low = volume.truncated.saturating_add(1);
            let high = volume.applied.saturating_add(1);
            self.measured = Some((*volume, if low < high { bytes(low, high) } else { 0 }));
        }
    }

    /// About how many bytes the applied entries in the log have.
    pub fn log_bytes(&self, volume: &ReplicaUsage) -> u64 {
        self.measured.map_or(0, |(then, bytes)| {
            let entries = volume.applied.saturating_sub(then.applied);
            bytes + volume.bytes.saturating_sub(then.bytes) + entries * ENTRY_OVERHEAD_BYTES
        })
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
    fn a_log_is_measured_at_the_start_and_after_each_compaction() {
        let (mut load, mut measurements) = (Load::new(0), 0);
        let sizes = [volume(1, 51, 0), volume(1, 61, 900), volume(56, 61, 900), volume(900, 900, 900)].map(|volume| {
            load.measure_log(&volume, |low, high| {
                measurements += 1;
                100 * (high - low)
            });
            load.log_bytes(&volume)
        });
        assert_eq!((sizes, measurements), ([5000, 6000, 500, 0], 2));
    }
}
