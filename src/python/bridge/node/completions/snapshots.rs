//! Takes snapshots of the user's state machine, and restores it from snapshots.

use std::sync::Arc;

use pyo3::prelude::*;

use super::Dispatcher;
use super::backlog::Backlog;
use crate::app_channel::capture::Capture;
use crate::app_channel::{Completion, ReplayRequest, Request, Work};
use crate::bridge::node::handle::DriverHandle;
use crate::bridge::state_machine::ApplyFailed;
use crate::bridge::state_machine::snapshot_reader::Restoring;
use crate::bridge::state_machine::snapshot_writer;
use crate::interrupts;

impl Dispatcher<'_> {
    /// Takes a snapshot before the state machine applies another entry (rules C2, C3).
    pub(super) fn capture(
        &mut self,
        this: &Bound<'_, DriverHandle>,
        capture: Arc<dyn Capture>,
        backlog: &mut Backlog,
    ) -> Result<(), ApplyFailed> {
        if self.handle.has_stopped_applying() {
            return Ok(());
        }
        // The next replay may begin at this snapshot, so the replay check must know of it.
        self.handle.state_machine.replay.on_capture(this.py(), capture.index())?;
        // The snapshot's head gets the results of clients' commands, and then the state machine's versions.
        capture.append_extra_meta(Box::new(self.app_channel.results.encode_for_snapshot()));
        capture.append_extra_meta(Box::new(self.handle.state_machine.versions.encode_for_snapshot(capture.index())));
        // A state machine that takes metadata snapshots has the outcomes of keys in a journal.
        if let Some(recorder) = self.handle.state_machine.recorder()
            && !capture.is_metadata_snapshot()
        {
            recorder.append_to(capture.as_ref());
        }
        let apply_guard = self.enter_apply(Work::Snapshot);
        let writer = snapshot_writer::Capture::new(Arc::clone(&capture), Arc::clone(&self.handle.waker));
        let is_live = self.handle.state_machine.capture(this.as_any(), writer);
        drop(apply_guard);
        match is_live {
            Ok(true) if !capture.is_over() => {
                backlog.live_snapshot = Some(Arc::downgrade(&capture));
                self.handle.state_machine.report_snapshot_pause(this.py(), true);
            }
            Ok(_) => {}
            // This is only an exception such as KeyboardInterrupt. An ordinary failure was reported through `capture`.
            Err(error) => {
                // Python may not have failed the capture yet, and the exception's traceback keeps it from being dropped.
                capture.fail("the snapshot was interrupted");
                interrupts::report(this.py(), error, None);
            }
        }
        self.slice.read_clock();
        Ok(())
    }

    /// Lets entries be applied again if the snapshot of the live state has ended, or the driver has (rule C3).
    pub(super) fn check_live_snapshot(&mut self, py: Python<'_>, backlog: &mut Backlog) {
        let Some(live_snapshot) = &backlog.live_snapshot else { return };
        // A group that has ended must not wait for the snapshot. The driver fails captures only when the node ends.
        if matches!(backlog.completions.back(), Some(Completion::Stopped { .. }))
            && let Some(capture) = live_snapshot.upgrade()
        {
            capture.fail("the replica ended first");
        }
        if backlog.has_live_snapshot_ended() {
            backlog.live_snapshot = None;
            self.handle.state_machine.report_snapshot_pause(py, false);
        } else if backlog.completions.iter().any(|it| matches!(it, Completion::Restore { .. })) {
            self.enforce_deadlines(py, backlog);
        }
    }

    /// Takes one step of a restore, and returns the rest. The state and the applied index change together, in the last
    /// step.
    pub(super) fn restore(
        &mut self,
        this: &Bound<'_, DriverHandle>,
        mut rest: Box<Restoring>,
    ) -> Result<Option<Box<Restoring>>, ApplyFailed> {
        let py = this.py();
        if self.handle.has_stopped_applying() {
            return Ok(None);
        }
        let apply_guard = self.enter_apply(Work::Restore);
        let is_restored = self.handle.state_machine.restore(py, &mut rest)?;
        drop(apply_guard);
        self.slice.read_clock();
        // A thread restores the state. `_resume` wakes the event loop for the next step when the thread has ended.
        if let Some(thread) = rest.awaited(py) {
            self.slice.is_over = true;
            let resumes =
                interrupts::retry(py, || thread.call_method1("add_done_callback", (this.getattr("_resume")?,)));
            self.reported(py, resumes);
        }
        if !is_restored {
            return Ok(Some(rest));
        }
        let head = rest.file.head();
        self.app_channel.results.restore(&head.meta);
        // The snapshot skips entries, so those that are kept for readers are no longer valid.
        self.fresh_entries = None;
        self.app_channel.cursor.set_applied(head.index);
        // A point-in-time backup has a *tail* of commands after its state, which the restore has applied. The node then
        // takes an ordinary snapshot (rule A3).
        if rest.tail.is_some() {
            let reports =
                self.handle.state_machine.versions.report_after_tail().into_iter().chain([ReplayRequest::TailApplied]);
            reports.for_each(|report| self.app_channel.inbox.request(Request::Replay(report)));
        }
        self.handle.state_machine.replay.on_restore(py, head.index, rest.source)?;
        // A repair waits for this confirmation.
        self.app_channel.inbox.request(Request::Replay(ReplayRequest::Restored(*rest.file.name())));
        Ok(None)
    }
}

impl DriverHandle {
    /// Resolves the calls of `DriverHandle.wait_capture_space` whose snapshot has buffer space again.
    pub(crate) fn resume_captures(&self, py: Python<'_>) {
        let mut state = self.state.lock();
        if state.capture_space_waiters.is_empty() {
            return;
        }
        let waiting = std::mem::take(&mut state.capture_space_waiters);
        let (ready, rest): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(capture, _)| capture.get().inner.has_capacity());
        state.capture_space_waiters = rest;
        drop(state);
        self.futures.resolve_all(py, ready.into_iter().map(|(_, future)| future));
    }
}
