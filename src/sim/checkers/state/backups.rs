//! A backup that may not be stale contains every entry of its group that any application had applied before the
//! request.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::{GroupId, MAIN_LOG, Token};

#[derive(Default)]
pub struct Backups {
    /// The highest index that any application of each group has reached.
    applied: BTreeMap<GroupId, u64>,
    /// The group of each pending backup, and the index that the backup must contain.
    pending: BTreeMap<Token, (GroupId, u64)>,
}

impl Backups {
    fn note_applied(&mut self, group: GroupId, through: u64) {
        let applied = self.applied.entry(group).or_default();
        *applied = through.max(*applied);
    }
}

impl Checker for Backups {
    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match *event {
            MachineEvent::AppliedThrough { through } => self.note_applied(MAIN_LOG, through),
            MachineEvent::GroupAppliedThrough { group, through, .. } => self.note_applied(group, through),
            MachineEvent::ToolCalled { call, backs_up: Some(group), .. } => {
                self.pending.insert(call, (group, self.applied.get(&group).copied().unwrap_or(0)));
            }
            MachineEvent::ToolCallEnded { call, backup, .. } => match self.pending.remove(&call).zip(backup) {
                Some(((group, applied), index)) if index < applied => {
                    return Err(format!(
                        "its backup of group {group} ends at {index}, but {applied} was applied before"
                    ));
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }

    /// A recovery may lose entries of all groups.
    fn on_recovery(&mut self, _: &RecoveredLog) -> Verdict {
        *self = Self::default();
        Ok(())
    }
}
