//! Replicas agree: at the same index they have the same sessions, log timestamp, members and application state. A
//! point-in-time backup has the state that they had at its index (rule A2).
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::skips::Reason;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::BOOTSTRAP;

#[derive(Default)]
pub struct Digests {
    engine: BTreeMap<u64, u64>,
    application: BTreeMap<u64, u64>,
}

impl Checker for Digests {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.engine.split_off(&(kept.through + 1));
        self.application.split_off(&(kept.through + 1));
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        if let MachineEvent::PointInTimeBackup { index, engine, application } = event {
            // Replicas report at the end of each batch, so an index may have no report.
            let is_reported = self.engine.contains_key(index) || self.application.contains_key(index);
            context.skips.count(Reason::NotReported, !is_reported);
            let differs = |reported: &BTreeMap<u64, u64>, digest| reported.get(index).is_some_and(|it| it != digest);
            return match (differs(&self.engine, engine), differs(&self.application, application)) {
                (false, false) => Ok(()),
                (true, _) => Err(format!("a backup of entry {index} has another state than the engines had there")),
                (_, true) => {
                    Err(format!("a backup of entry {index} has another state than the applications had there"))
                }
            };
        }
        let (digests, applied, digest, component) = match event {
            // Before a node has applied anything, its members are those that it was started with, so nodes may differ.
            MachineEvent::Digest { applied, .. } if *applied <= BOOTSTRAP.0 => return Ok(()),
            MachineEvent::Digest { applied, digest } => (&mut self.engine, applied, digest, "engine"),
            MachineEvent::ApplicationDigest { applied, digest } => {
                (&mut self.application, applied, digest, "application")
            }
            _ => return Ok(()),
        };
        if digests.entry(*applied).or_insert(*digest) != digest {
            return Err(format!(
                "through entry {applied}, the state of its {component} differs from that of other nodes"
            ));
        }
        Ok(())
    }
}
