//! Proposals and read barriers are linearizable: each object behaves as if every call took effect at one moment between
//! its start and its end.

use std::collections::BTreeMap;

use super::linearizable::{check, HistoryCall};
use super::{Checker, EventContext, Judged, Kept, Verdict};
use crate::sim::clock::Time;
use crate::sim::event::{Ended, Ending, MachineEvent};
use crate::sim::objects::{kind, Key, ObjectAction, Operation};

#[derive(Default)]
pub struct Linearizability {
    open: BTreeMap<u64, (Operation, Time)>,
    histories: BTreeMap<Key, Vec<HistoryCall>>,
    /// Objects with lower keys were used before a recovery, which may have lost some of their changes: later calls on
    /// them are ignored.
    fresh_keys: Key,
    judged: Judged,
}

impl Linearizability {
    fn judge(&mut self) -> Verdict {
        for (operation, called) in std::mem::take(&mut self.open).into_values() {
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
                    return Err(format!("the {:?} {key} behaves as no such object can:\n    {calls}", kind(key)));
                }
                None => self.judged.undecided += 1,
            }
        }
        Ok(())
    }
}

impl Checker for Linearizability {
    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Called { call, operation, .. } if operation.key >= self.fresh_keys => {
                self.open.insert(*call, (*operation, context.now));
            }
            MachineEvent::CallEnded { call, how } => {
                let Some((operation, called)) = self.open.remove(call) else { return Ok(()) };
                let history = self.histories.entry(operation.key).or_default();
                let action = operation.action;
                match how {
                    Ended::Answered { answer, .. } => {
                        history.push(HistoryCall { called, ended: Some(context.now), action, answer: Some(*answer) });
                    }
                    // A call without effect cannot contradict the others.
                    Ended::NotCommitted => {}
                    _ if action == ObjectAction::Read => {}
                    _ => history.push(HistoryCall { called, ended: None, action, answer: None }),
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A call on a node outside the cluster may take effect once that node has become a member.
    fn looks_at_outsiders(&self) -> bool {
        true
    }

    fn recovered(&mut self, kept: &Kept) -> Verdict {
        self.fresh_keys = kept.recovered.fresh_keys;
        self.judge()
    }

    fn judged(&self) -> Option<Judged> {
        Some(self.judged)
    }

    fn end(&mut self, _: &Ending) -> Verdict {
        self.judge()
    }
}
