//! The memory that a node uses is bounded: sessions, proposals, the application's queue and cached entries.

use std::collections::BTreeMap;

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::node::Tuning;
use crate::world::clock::{SECOND, Time};
use crate::world::network::MachineId;

/// A node's session has a bitmap that records which of its commands were applied. The bitmap may have this many 64-bit
/// words more than the node's pending sequence numbers need. The margin is there because sizes are reported only from
/// time to time.
const WORDS_SPARE: usize = 5;

/// The smallest command that a client proposes, with its header.
const COMMAND_BYTES_MIN: u64 = 104;

/// How many entries a log may hold beyond the number that follows from the snapshot settings.
const ENTRIES_SPARE: u64 = 100;

/// A log that is too long must stop growing within this time, even while the leader keeps entries for a slow follower.
/// The time starts again whenever a link of the machine becomes slow: several slow links in a row can keep a follower
/// behind for longer.
const COMPACTED_WITHIN: Time = 20 * SECOND;

pub struct Bounds {
    unapplied_bytes_max: usize,
    cached_bytes_max: usize,
    /// How many applied entries a log may hold for longer than [`COMPACTED_WITHIN`], if snapshots are small.
    kept_entries: u64,
    /// Since when each machine's log has been longer than allowed.
    too_long_since: BTreeMap<MachineId, Time>,
    /// How many applied entries each log held at the last check. A log that is too long fails the check only while it
    /// still grows.
    last_kept_entries: BTreeMap<MachineId, u64>,
    /// The widest range of sequence numbers that each node has had in flight. It is kept across restarts, because a
    /// node that has just started still has the session of its previous process.
    widest_spans: BTreeMap<MachineId, usize>,
}

impl Bounds {
    /// A log may hold the entries of two intervals between snapshots, the trail that stays before a snapshot, and those
    /// that it keeps for a member that catches up. Without snapshots it has no limit.
    pub fn new(tuning: &Tuning, takes_snapshots: bool) -> Self {
        let entries =
            tuning.snapshot_entries.min(tuning.snapshot_bytes.saturating_add(COMMAND_BYTES_MIN) / COMMAND_BYTES_MIN);
        let kept_entries = match takes_snapshots {
            true => tuning.snapshot_trail.saturating_add(entries.saturating_mul(2)).saturating_add(ENTRIES_SPARE),
            false => u64::MAX,
        };
        Self {
            unapplied_bytes_max: tuning.max_unapplied_bytes,
            cached_bytes_max: tuning.entry_cache_bytes,
            kept_entries: kept_entries.saturating_add(tuning.catch_up_entries),
            too_long_since: BTreeMap::new(),
            last_kept_entries: BTreeMap::new(),
            widest_spans: BTreeMap::new(),
        }
    }
}

impl Checker for Bounds {
    fn sees_outsiders(&self) -> bool {
        true
    }

    /// At the end all clients are gone, whether they closed their sessions or not: no session may be left.
    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        for (machine, final_state) in &ending.healthy {
            if let Some(sessions) = final_state.map(|final_state| final_state.sessions).filter(|sessions| *sessions > 0)
            {
                return Err(format!("machine {machine} keeps {sessions} sessions of clients that are gone"));
            }
        }
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        if matches!(event, MachineEvent::Started { .. } | MachineEvent::Resumed | MachineEvent::LinkSlows) {
            self.too_long_since.remove(&context.machine);
        }
        let MachineEvent::MemoryUsage { sizes, open_calls } = event else { return Ok(()) };
        let span = self.widest_spans.entry(context.machine).or_default();
        *span = sizes.span.max(*span);
        if sizes.session_words > *span / 64 + WORDS_SPARE {
            return Err(format!("its session's bitmap has {} words for {span} sequence numbers", sizes.session_words));
        }
        if sizes.proposals > *open_calls {
            return Err(format!("it holds {} proposals, but {open_calls} calls are open", sizes.proposals));
        }
        let grows = self
            .last_kept_entries
            .insert(context.machine, sizes.kept_entries)
            .is_some_and(|kept| kept < sizes.kept_entries);
        // A log may grow by the size of the last snapshot before the next snapshot is taken. Twice that is allowed,
        // because one attempt to take the snapshot may fail.
        let allowed = self.kept_entries.saturating_add(2 * sizes.snapshot_bytes / COMMAND_BYTES_MIN);
        if sizes.kept_entries <= allowed {
            self.too_long_since.remove(&context.machine);
        } else if grows
            && context.now - *self.too_long_since.entry(context.machine).or_insert(context.now) > COMPACTED_WITHIN
        {
            let kept = sizes.kept_entries;
            return Err(format!("its log holds {kept} applied entries, but at most {allowed} are allowed"));
        }
        // The largest item does not count, because a single one may be larger than the limit.
        let unapplied = sizes.buffered_bytes.saturating_sub(sizes.largest_buffered_bytes);
        if unapplied > self.unapplied_bytes_max || sizes.cached_bytes > self.cached_bytes_max {
            return Err(format!(
                "it keeps {unapplied} bytes for the application and {} in its cache",
                sizes.cached_bytes
            ));
        }
        Ok(())
    }
}
