//! Runs the version upgrades of the user's state machine.

use pyo3::exceptions::PyBlockingIOError;
use pyo3::prelude::*;

use super::Dispatcher;
use super::backlog::{Backlog, UnappliedEntries};
use super::proposal_results::AppliedProposal;
use crate::app_channel::{Completion, Request, Work};
use crate::bridge::state_machine::ApplyFailed;
use crate::engine::UpgradeStep;

impl Dispatcher<'_> {
    /// Applies an upgrade entry, which is the only entry of its batch.
    pub(super) fn apply_upgrade<'py>(
        &mut self,
        py: Python<'py>,
        batch: &mut UnappliedEntries,
        proposals: &mut Vec<AppliedProposal<'py>>,
    ) -> Result<(), ApplyFailed> {
        let Some(applied) = batch.entries.as_slice().first() else { return Ok(()) };
        let apply_guard = self.enter_apply(Work::Upgrade(applied.index));
        let outcome = self.handle.state_machine.apply_upgrade(py, applied);
        drop(apply_guard);
        if self.is_postponed(py, &outcome) {
            self.slice.is_over = true;
            return Ok(());
        }
        outcome?;
        let Some(applied) = batch.entries.next() else { return Ok(()) };
        let slow = self.slice.time_entries(applied.index, applied.index);
        self.warn_of_slow_commands(slow);
        self.app_channel.cursor.set_applied(applied.index);
        // The caller reads the outcome from the version.
        self.keep_for_caller(py, applied, Ok(py.None().into_bound(py)), proposals);
        Ok(())
    }

    /// Takes the next step of an undecided upgrade, as the engine directs (rule E19).
    pub(super) fn take_upgrade_step(
        &mut self,
        py: Python<'_>,
        step: Box<UpgradeStep>,
        backlog: &mut Backlog,
    ) -> Result<(), ApplyFailed> {
        if self.handle.has_stopped_applying() {
            return Ok(());
        }
        // Only an attempt runs the user's `upgrade`, and has an answer for the engine.
        let UpgradeStep::Attempt { ref entry } = *step else {
            return self.handle.state_machine.take_upgrade_step(py, *step).map(drop);
        };
        if !std::mem::take(&mut backlog.has_yielded) {
            // Tasks whose read barriers have ended must run first, or they would see a state that may be undone.
            backlog.has_yielded = true;
            self.end_turn();
            backlog.completions.push_front(Completion::Upgrade(step));
            return Ok(());
        }
        let index = entry.index;
        let apply_guard = self.enter_apply(Work::Upgrade(index));
        let outcome = self.handle.state_machine.take_upgrade_step(py, UpgradeStep::Attempt { entry: entry.clone() });
        drop(apply_guard);
        if self.is_postponed(py, &outcome) {
            backlog.completions.push_front(Completion::Upgrade(step));
            return Ok(());
        }
        let answer = outcome?;
        let slow = self.slice.time_entries(index, index);
        self.warn_of_slow_commands(slow);
        answer.into_iter().for_each(|answer| self.app_channel.inbox.request(Request::Replay(answer)));
        Ok(())
    }

    /// Whether the database has rolled a migration back, and waits for file descriptors to run it again (rule C10).
    fn is_postponed<T>(&self, py: Python<'_>, outcome: &Result<T, ApplyFailed>) -> bool {
        let Err(ApplyFailed { cause: Some(cause), .. }) = outcome else { return false };
        self.is_paused() && cause.is_instance_of::<PyBlockingIOError>(py)
    }
}
