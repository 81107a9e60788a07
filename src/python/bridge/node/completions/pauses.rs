//! Which completions are handled while entries must wait, because a thread works on the state machine: for a restore, a
//! slow write or a checkpoint of its database. Entries also wait while a snapshot reads the live state.

use pyo3::prelude::*;

use super::Dispatcher;
use super::backlog::Backlog;
use crate::app_channel::{CallEnd, Completion, Failure, Pause};
use crate::bridge::node::lifecycle::Phase;
use crate::bridge::process::clock::instant;
use crate::state::command::CommandKind;

/// The first byte of a query about the node itself (`_host_info_queries.py`).
const ABOUT_NODE: u8 = 0xc1;

/// Whether this is a client's query about the node itself, such as a readiness probe.
pub(super) fn is_about_node(request: &Completion) -> bool {
    matches!(request, Completion::Query { kind: CommandKind::Object, payload, .. } if payload.first() == Some(&ABOUT_NODE))
}

impl Dispatcher<'_> {
    /// Whether entries wait for the database.
    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.app_channel.activity.pause().is_some()
    }

    /// Whether entries wait for the database or for a snapshot. The latter is no [`Pause`]: any group can have one, and
    /// the driver must not take it for a stall.
    #[inline]
    pub(super) fn must_entries_wait(&self, backlog: &Backlog) -> bool {
        self.is_paused() || backlog.live_snapshot.is_some()
    }

    /// The position of the first completion that need not wait with the entries (rules C3, C10). The state is readable
    /// meanwhile, and a read that needs a waiting entry waits for the applied index.
    pub(super) fn next_during_pause(&self, backlog: &Backlog) -> Option<usize> {
        let may_overtake = |completion: &Completion| match completion {
            Completion::Query { .. }
            | Completion::Wait { .. }
            | Completion::Leadership(_)
            | Completion::ReadableFrom(_) => true,
            // These listings come from the driver, and not from the state machine.
            Completion::Locks { .. }
            | Completion::GroupLocks(..)
            | Completion::Timers(..)
            | Completion::Groups { .. } => true,
            // A graceful shutdown waits for a transfer and a change, before it frees any file descriptor.
            Completion::Ended(_, CallEnd::Barrier(_) | CallEnd::Transferred(_) | CallEnd::Changed { .. }) => true,
            // These must stay ahead of the end of the call that has caused them.
            Completion::GroupAdded { .. } | Completion::GroupRebuilt { .. } | Completion::GroupRemoved { .. } => true,
            Completion::Ended(_, CallEnd::Failed(failure)) => matches!(
                failure,
                Failure::TimedOut
                    | Failure::TimedOutUnsent { .. }
                    | Failure::ChangeTimedOut { .. }
                    | Failure::Transfer { .. }
                    | Failure::Refused { .. }
            ),
            _ => false,
        };
        // A repair replaces the state without advancing the applied index, so nothing overtakes a restore.
        if backlog.restoring.is_some() {
            return None;
        }
        let mut before_restore = backlog.completions.iter().take_while(|it| !matches!(it, Completion::Restore { .. }));
        before_restore.position(may_overtake)
    }

    /// While a thread restores the state, only the deadlines of calls overtake it. The end of the node waits too, so
    /// that no thread writes a state that the next node has opened.
    pub(super) fn handle_beside_thread(&mut self, py: Python<'_>, backlog: &mut Backlog) {
        self.receive(backlog);
        if matches!(backlog.completions.back(), Some(Completion::Stopped { fatal: None })) {
            self.handle.state.lock().lifecycle.drain_until = Some(instant()); // no call needs the state any more
        }
        if let Some(restoring) = &mut backlog.restoring
            && self.handle.has_stopped_applying()
        {
            restoring.close(); // the thread ends at its next chunk
        }
        self.enforce_deadlines(py, backlog);
    }

    /// Lets calls time out whose completions are queued behind a restore.
    pub(super) fn enforce_deadlines(&mut self, py: Python<'_>, backlog: &mut Backlog) {
        for completion in std::mem::take(&mut backlog.completions) {
            match completion {
                Completion::Ended(
                    token,
                    CallEnd::Failed(late @ (Failure::TimedOut | Failure::TimedOutUnsent { .. })),
                ) => self.fail(py, token, late),
                // Such a read cannot end yet. It joins the calls that wait for an index, where its deadline applies.
                Completion::Ended(token, CallEnd::Barrier(index)) if index > self.app_channel.cursor.applied() => {
                    self.handle_read_index(py, token, index)
                }
                waiting => backlog.completions.push_back(waiting),
            }
        }
    }

    /// Once the driver has ended, a slow write continues only while a graceful shutdown has proposals to answer. Python
    /// interrupts it when `has_stopped_applying`, and it runs again at the next start (rule C12).
    pub(super) fn abandon_slow_write_if_stopped(&self, backlog: &Backlog) {
        let Some(Pause::SlowWrite(_)) = self.app_channel.activity.pause() else { return };
        let Some(Completion::Stopped { fatal }) = backlog.completions.back() else { return };
        let mut state = self.handle.state.lock();
        let is_graceful = fatal.is_none() && state.lifecycle.phase() == Phase::Closing;
        if !is_graceful || state.calls.pending == 0 {
            state.lifecycle.abandon_entries();
        }
    }

    /// Whether clients' reads must wait: for the check of a replay, the decision about an upgrade, or the commit of a
    /// slow write.
    pub(super) fn is_state_hidden(&self) -> bool {
        self.is_state_unchecked() || self.is_paused() && self.handle.state.lock().is_committing_slow_write
    }

    /// Whether this query, check or wait of a client is deferred. A query about the node reads no database, so it does
    /// not wait for the commit of a slow write: a worker's readiness probe would time out.
    pub(super) fn must_defer(&self, request: &Completion) -> bool {
        if is_about_node(request) { self.is_state_unchecked() } else { self.is_state_hidden() }
    }

    /// Whether the replica has caught up with its cluster once, in this run or an earlier one (rule C14).
    pub(super) fn has_caught_up(&self, backlog: &mut Backlog) -> bool {
        if !backlog.has_caught_up {
            let readable_from = self.handle.state.lock().readable_from;
            backlog.has_caught_up = readable_from.is_some_and(|index| self.app_channel.cursor.applied() >= index);
        }
        backlog.has_caught_up
    }

    fn is_state_unchecked(&self) -> bool {
        self.handle.state_machine.replay.is_pending() || self.handle.state_machine.versions.unconfirmed() != 0
    }
}
