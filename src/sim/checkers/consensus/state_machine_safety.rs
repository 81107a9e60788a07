//! State machine safety (Raft paper, 5.4.3): no two nodes apply different entries at the same index.
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`. An entry's `chain` is a
//! hash of the log up to it.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::skips::Reason;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::BOOTSTRAP;
use crate::world::network::MachineId;
use crate::world::trace::{hash_of, hash_pair};

#[derive(Default)]
pub struct Safety {
    /// A hash of what was applied, by index.
    applied: BTreeMap<u64, u64>,
    /// The hash of the log up to each index, from the node that applied it first.
    log_hashes: BTreeMap<u64, u64>,
    /// Each application's applied index, and the index of the last command that it has applied.
    cursors: BTreeMap<MachineId, (u64, u64)>,
}

impl Checker for Safety {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.applied.split_off(&(kept.through + 1));
        self.log_hashes.split_off(&(kept.through + 1));
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let (cursor, last) = self.cursors.get(&context.machine).copied().unwrap_or((BOOTSTRAP.0, 0));
        match event {
            MachineEvent::Started { application, .. } => {
                self.cursors.insert(context.machine, (*application, 0));
            }
            MachineEvent::Restored { index } => {
                if *index < cursor {
                    return Err(format!("its application went back from {cursor} to the snapshot at {index}"));
                }
                self.cursors.insert(context.machine, (*index, 0));
            }
            MachineEvent::Applied { applied } => {
                if applied.index <= last || applied.index <= cursor {
                    return Err(format!("it applied entry {} after entry {last}, at cursor {cursor}", applied.index));
                }
                self.cursors.insert(context.machine, (cursor, applied.index));
                let content = hash_pair(hash_of(applied.command.as_bytes()), applied.term);
                let first = *self.applied.entry(applied.index).or_insert(content);
                if first != content {
                    return Err(format!("its applied entry {} differs from that of other nodes", applied.index));
                }
            }
            MachineEvent::AppliedThrough { through } => {
                if *through < cursor || *through < last {
                    return Err(format!("its cursor went from {cursor} to {through}, and it had applied {last}"));
                }
                let missing = self.applied.range(cursor + 1..=*through).next_back();
                if missing.is_some_and(|(index, _)| *index > last) {
                    return Err(format!("it reached {through}, but skipped entry {:?}, which others applied", missing));
                }
                self.cursors.insert(context.machine, (*through, last));
                // An index before the log's beginning has no entry to compare, which is no fault.
                let entry = context.logs.at(context.machine, *through);
                context.skips.count(Reason::Compacted, entry.is_none());
                let Some(entry) = entry else {
                    return if *through < context.logs.begin_index(context.machine).max(BOOTSTRAP.0 + 1) {
                        Ok(())
                    } else {
                        Err(format!("it applied through {through}, beyond the end of its log"))
                    };
                };
                let first = *self.log_hashes.entry(*through).or_insert(entry.chain);
                if first != entry.chain {
                    return Err(format!("it applied through {through}, but its log differs from that of other nodes"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
