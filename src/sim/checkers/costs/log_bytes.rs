//! Once the cluster has recovered, the log of every group is as short as `snapshot_bytes` promises.
//!
//! The *trail* is the entries before a snapshot that stay in the log. A log's `allowance` is the size of its snapshot,
//! if the disk has space for a log of that size, and otherwise 0.

use std::collections::BTreeMap;

use crate::checkers::event::{FinalClusterState, FinalLog, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::Plan;
use crate::world::network::MachineId;

pub struct LogBytes {
    /// A snapshot is due after this many bytes of commands, and the log is then compacted, except for the trail.
    snapshot_bytes: u64,
    /// Whether nodes take checkpoints. These do not compact the log, and after a restart the bytes count from the
    /// checkpoint on. So each start of a node may add `snapshot_bytes`.
    has_checkpoints: bool,
    starts: BTreeMap<MachineId, u64>,
}

impl LogBytes {
    pub fn new(plan: &Plan) -> Self {
        let snapshot_bytes = if plan.takes_snapshots { plan.tuning.snapshot_bytes } else { u64::MAX };
        Self { snapshot_bytes, has_checkpoints: plan.checks_replays, starts: BTreeMap::new() }
    }
}

impl Checker for LogBytes {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        if let MachineEvent::Started { .. } = event {
            *self.starts.entry(context.machine).or_default() += 1;
        }
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        for FinalLog { machine, group, bytes, allowance, is_taking_snapshot, awaits_retry, .. } in &ending.logs {
            // A log that was kept for a follower is compacted at the next snapshot, which a lost group never takes.
            if skips.count(Reason::StuckGroup, ending.lost_groups.contains(group))
                || skips.count(Reason::PendingSnapshot, *is_taking_snapshot || *awaits_retry)
            {
                continue;
            }
            let starts = if self.has_checkpoints { self.starts.get(machine).copied().unwrap_or(1) } else { 1 };
            // One more snapshot may be in progress, or its compaction may have waited for a follower.
            let allowed = self.snapshot_bytes.max(*allowance).saturating_mul(starts + 1);
            if *bytes > allowed {
                return Err(format!(
                    "machine {machine} keeps {bytes} bytes of group {group} beyond the trail, but {allowed} are allowed"
                ));
            }
        }
        Ok(())
    }
}
