//! A client does not continue its session in a recovered cluster, whose log may lack what the session has done, such as
//! the release of a lock (rule N1).

use std::collections::BTreeSet;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::NodeId;

#[derive(Default)]
pub struct Sessions {
    /// The sessions whose commands were applied.
    known: BTreeSet<NodeId>,
    /// Those that were known before the last recovery, and the index at which the recovered log ended.
    previous: BTreeSet<NodeId>,
    recovered_through: u64,
}

impl Checker for Sessions {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.previous.append(&mut self.known);
        self.recovered_through = kept.last.0;
        Ok(())
    }

    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        let MachineEvent::Applied { applied } = event else { return Ok(()) };
        let Some(session) = applied.command.client_header().map(|header| header.client) else { return Ok(()) };
        self.known.insert(session);
        match applied.index > self.recovered_through && self.previous.contains(&session) {
            true => Err(format!("entry {} belongs to session {session}, from before the recovery", applied.index)),
            false => Ok(()),
        }
    }
}
