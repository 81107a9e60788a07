//! Election safety (Raft paper, 5.2): at most one leader is elected in a term.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::world::network::MachineId;

#[derive(Default)]
pub struct Election(BTreeMap<u64, MachineId>);

impl Checker for Election {
    fn on_recovery(&mut self, _: &RecoveredLog) -> Verdict {
        // A recovery rebuilds the cluster from one machine's log. The lost machines may have led in terms that this
        // machine does not know, so the cluster may use these terms again.
        self.0.clear();
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let MachineEvent::Leads { term } = event else { return Ok(()) };
        let leader = *self.0.entry(*term).or_insert(context.machine);
        if leader != context.machine {
            return Err(format!("it leads in term {term}, and so did machine {leader}"));
        }
        Ok(())
    }
}
