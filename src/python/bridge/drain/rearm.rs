//! Ends a slice so that the event loop runs the next one exactly if there is work for it.

use pyo3::prelude::*;

use super::backlog::Backlog;
use super::Drain;
use crate::bridge::core::Core;

impl Drain<'_> {
    /// Leaves the waker set if there is more to do, and clears it otherwise. Stores the backlog for the next slice.
    pub(super) fn rearm(&self, this: &Bound<'_, Core>, mut backlog: Backlog, has_more_waiters: bool) -> PyResult<()> {
        let is_blocked_by_pause = self.is_paused() && self.next_during_pause(&backlog).is_none();
        let mut rearmed = Ok(());
        if has_more_waiters {
            rearmed = self.schedule_next_slice(this);
        } else if is_blocked_by_pause || backlog.awaits_thread(this.py()) {
            self.clear_waker();
            if self.receive(&mut backlog) {
                self.core.waker.wake();
            }
        } else {
            if backlog.is_empty() {
                self.port.completions.take(&mut backlog.completions);
            }
            if backlog.is_empty() {
                self.go_idle(&mut backlog);
            } else {
                rearmed = self.schedule_next_slice(this);
            }
        }
        // Keep the backlog even after an error: if its entries were lost, later ones would be applied after a gap.
        self.core.state.lock().backlog = backlog;
        rearmed
    }

    /// Makes the loop run another slice. A readable descriptor does that by itself.
    fn schedule_next_slice(&self, this: &Bound<'_, Core>) -> PyResult<()> {
        let waker = &self.core.waker;
        if waker.fd().is_none() {
            waker.wake();
        } else if !waker.is_level_triggered() {
            self.core.call_drain(this, self.core.futures.event_loop(this.py()), "call_soon")?;
        }
        Ok(())
    }

    /// Clears the waker, and then checks all queues once more.
    fn go_idle(&self, backlog: &mut Backlog) {
        self.clear_waker();
        self.port.completions.take(&mut backlog.completions);
        let can_resume_capture =
            self.core.state.lock().capture_room_waiters.iter().any(|(capture, _)| capture.get().inner.has_room());
        if !backlog.is_empty() || can_resume_capture {
            self.core.waker.wake();
        } else if !self.core.logs.queue.is_empty() {
            self.core.waker.wake_for_logs();
        }
    }

    /// This order loses no wake-up: a completion or log record that arrives after the acknowledgements sets the waker
    /// again. The caller must check the queues afterwards.
    fn clear_waker(&self) {
        self.core.waker.clear();
        self.port.completions.acknowledge_wake();
        self.core.logs.queue.acknowledge();
    }
}
