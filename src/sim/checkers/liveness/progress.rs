//! While a majority can write to disk and communicate, commands commit (rules H1, H2), also after an operator has
//! stopped as many machines as a status tolerates (rule H3). `faults::gray_failures` has the faults, and the reasons
//! for the time that this may take.
//!
//! In every run, a machine that has recovered counts again.

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::faults::gray_failures::FAULTS_BEGIN;
use crate::plan::{FAULTS_END_AT, Plan};
use crate::world::clock::{SECOND, Time};

pub struct Progress {
    /// The longest time in which no command may commit; `None` if the plan may leave no working majority.
    commit_within: Option<Time>,
    /// The index of the newest command that any application has applied, and when it did.
    newest: (u64, Time),
}

impl Progress {
    pub fn new(plan: &Plan) -> Self {
        Self { commit_within: plan.commit_within, newest: (0, FAULTS_BEGIN) }
    }
}

impl Checker for Progress {
    fn on_event(&mut self, &EventContext { now, .. }: &EventContext, event: &MachineEvent) -> Verdict {
        let Some(commit_within) = self.commit_within else { return Ok(()) };
        let (index, applied_at) = self.newest;
        if now.min(FAULTS_END_AT) > applied_at + commit_within {
            let since_s = applied_at as f64 / SECOND as f64;
            return Err(format!("a majority can store and talk, but no command has committed since {since_s:.1} s"));
        }
        match event {
            MachineEvent::Applied { applied } if applied.index > index => {
                self.newest = (applied.index, now.max(FAULTS_BEGIN));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        match ending.shown_impaired.first() {
            Some((machine, member, impairment)) => {
                Err(format!("node {member} has recovered, but machine {machine} shows it as {impairment:?}"))
            }
            None => Ok(()),
        }
    }
}
