//! Proposals and read barriers are linearizable: each object behaves as if every call took effect at one moment between
//! its start and its end.

use std::collections::BTreeMap;

use super::linearization_search::{HistoryCall, check};
use crate::checkers::event::{CallOutcome, FinalClusterState, MachineEvent};
use crate::checkers::skips::Skips;
use crate::checkers::{Checker, EventContext, HistoryCounts, RecoveredLog, Verdict};
use crate::workloads::objects::{Key, ObjectAction, Operation, kind};
use crate::world::clock::Time;

#[derive(Default)]
pub struct Linearizability {
    pending: BTreeMap<u64, (Operation, Time)>,
    histories: BTreeMap<Key, Vec<HistoryCall>>,
    /// The lowest key that was unused at the last recovery (a restart of the cluster from one surviving node). A
    /// recovery can lose committed changes, so later calls on objects with lower keys are ignored.
    fresh_keys: Key,
    judged: HistoryCounts,
}

impl Linearizability {
    /// Checks the history of each object, and forgets it. A write that is still pending may take effect at any time, or
    /// never. A search that takes too long counts as undecided, not as a violation.
    fn check_histories(&mut self) -> Verdict {
        for (operation, called) in std::mem::take(&mut self.pending).into_values() {
            if operation.action != ObjectAction::Read {
                let call = HistoryCall { called, ended: None, action: operation.action, answer: None };
                self.histories.entry(operation.key).or_default().push(call);
            }
        }
        for (key, mut history) in std::mem::take(&mut self.histories) {
            self.judged.histories += 1;
            match check(key, &history) {
                Some(true) => {}
                Some(false) => {
                    history.sort_by_key(|call| call.called);
                    let calls = history.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n    ");
                    return Err(format!("the {:?} {key} has a non-linearizable history:\n    {calls}", kind(key)));
                }
                None => self.judged.undecided += 1,
            }
        }
        Ok(())
    }
}

impl Checker for Linearizability {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Called { call, operation, .. } if operation.key >= self.fresh_keys => {
                self.pending.insert(*call, (*operation, context.now));
            }
            MachineEvent::CallEnded { call, how } => {
                let Some((operation, called)) = self.pending.remove(call) else { return Ok(()) };
                let history = self.histories.entry(operation.key).or_default();
                let action = operation.action;
                match how {
                    CallOutcome::Answered { answer, .. } => {
                        history.push(HistoryCall { called, ended: Some(context.now), action, answer: Some(*answer) });
                    }
                    // A call without effect cannot contradict the others.
                    CallOutcome::NotCommitted => {}
                    _ if action == ObjectAction::Read => {}
                    _ => history.push(HistoryCall { called, ended: None, action, answer: None }),
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// This checker also needs the events of nodes that are not members: a call on such a node may take effect once the
    /// node has joined.
    fn sees_outsiders(&self) -> bool {
        true
    }

    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.fresh_keys = kept.recovered.first_unused_key;
        self.check_histories()
    }

    fn history_counts(&self) -> Option<HistoryCounts> {
        Some(self.judged)
    }

    fn on_end(&mut self, _: &FinalClusterState, _: &Skips) -> Verdict {
        self.check_histories()
    }
}
