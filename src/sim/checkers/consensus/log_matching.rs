//! Log matching (Raft paper, 5.3): if two logs hold an entry with the same index and term, they are identical up to
//! that entry.
//!
//! There is one exception. A sole voter becomes leader, and appends entries, in the same step in which it votes for
//! itself. If it loses power before any of that is durable, it may lead the same term again, with other entries. No
//! other node has received the lost entries. So this checker forgets an entry that only one machine ever had, and that
//! is missing from that machine's disk when its node restarts.
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`. An entry's `chain` is a
//! hash of the log up to it.

use std::collections::BTreeMap;

use raft::eraftpb::Entry;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::world::network::MachineId;

/// An entry that is or was in a log.
struct SeenEntry {
    chain: u64,
    /// The machine that had it first.
    by: MachineId,
    /// Whether another machine has had it, too.
    is_shared: bool,
}

/// The entries, by index and term.
#[derive(Default)]
pub struct Matching(BTreeMap<(u64, u64), SeenEntry>);

impl Matching {
    /// Records these entries of the event's machine, and fails if one was seen before with another log up to it.
    fn compare(&mut self, context: &EventContext, entries: &[Entry]) -> Verdict {
        for entry in entries {
            let Some(chained) = context.logs.at(context.machine, entry.index) else { continue };
            let by = context.machine;
            let new = SeenEntry { chain: chained.chain, by, is_shared: false };
            let seen = self.0.entry((entry.index, entry.term)).or_insert(new);
            seen.is_shared |= seen.by != by;
            if seen.chain != chained.chain {
                return Err(format!(
                    "entry {} of term {} is in two logs, and the logs differ there or before",
                    entry.index, entry.term
                ));
            }
        }
        Ok(())
    }
}

impl Checker for Matching {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.0.retain(|(index, _), _| *index <= kept.through);
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { log, .. } => {
                // The log on a disk has no gaps.
                let gap = log.windows(2).find(|pair| pair[1].index != pair[0].index + 1);
                if let Some(pair) = gap {
                    return Err(format!("entry {} follows entry {} on the disk", pair[1].index, pair[0].index));
                }
                let machine = context.machine;
                self.0.retain(|(index, term), seen| {
                    let is_lost = || context.logs.at(machine, *index).is_none_or(|chained| chained.term != *term);
                    seen.by != machine || seen.is_shared || !is_lost()
                });
                self.compare(context, log)
            }
            MachineEvent::Appended { entries, .. } => {
                let first = entries.first().map_or(0, |entry| entry.index);
                let expected = context.logs.last_index(context.machine);
                let last = entries.last().map_or(0, |entry| entry.index);
                if last != expected {
                    return Err(format!("entries {first} to {last} do not follow its log"));
                }
                self.compare(context, entries)
            }
            _ => Ok(()),
        }
    }
}
