//! Ends a slice so that the event loop runs the next one exactly if there is work for it.
//!
//! While the *waker* is set, the event loop runs slices. The *backlog* has the completions that were received and are
//! not handled yet. A *capture* is a snapshot that the application is writing.

use pyo3::prelude::*;

use super::Dispatcher;
use super::backlog::Backlog;
use crate::bridge::node::handle::DriverHandle;

impl Dispatcher<'_> {
    /// Leaves the waker set if there is more to do, and clears it otherwise. Stores the backlog for the next slice.
    pub(super) fn rearm(
        &self,
        this: &Bound<'_, DriverHandle>,
        mut backlog: Backlog,
        has_more_waiters: bool,
    ) -> PyResult<()> {
        let is_blocked_by_pause = self.must_entries_wait(&backlog) && self.next_during_pause(&backlog).is_none();
        let mut rearmed = Ok(());
        if has_more_waiters {
            rearmed = self.schedule_next_slice(this);
        } else if is_blocked_by_pause || backlog.awaits_thread(this.py()) {
            self.clear_waker();
            // The thread or the snapshot wakes the loop when it ends, but may just have done so.
            if self.receive(&mut backlog) || backlog.has_live_snapshot_ended() || self.can_resume_capture() {
                self.handle.waker.wake();
            }
        } else {
            if backlog.is_empty() {
                self.app_channel.completions.take(&mut backlog.completions);
            }
            if backlog.is_empty() {
                self.go_idle(&mut backlog);
            } else {
                rearmed = self.schedule_next_slice(this);
            }
        }
        // Keep the backlog even after an error: if its entries were lost, later ones would be applied after a gap.
        self.handle.state.lock().backlog = backlog;
        rearmed
    }

    /// Makes the loop run another slice. A readable descriptor does that by itself if the waker is *level-triggered*. A
    /// group's waker has no descriptor, and must be set again.
    fn schedule_next_slice(&self, this: &Bound<'_, DriverHandle>) -> PyResult<()> {
        let waker = &self.handle.waker;
        if waker.fd().is_none() {
            waker.wake();
        } else if !waker.is_level_triggered() {
            self.handle.schedule_dispatch(this, self.handle.futures.event_loop(this.py()), "call_soon")?;
        }
        Ok(())
    }

    /// Clears the waker, and then checks all queues once more.
    fn go_idle(&self, backlog: &mut Backlog) {
        self.clear_waker();
        self.app_channel.completions.take(&mut backlog.completions);
        if !backlog.is_empty() || self.can_resume_capture() {
            self.handle.waker.wake();
        } else if !self.handle.logs.queue.is_empty() {
            self.handle.waker.wake_for_logs();
        }
    }

    fn can_resume_capture(&self) -> bool {
        self.handle.state.lock().capture_space_waiters.iter().any(|(capture, _)| capture.get().inner.has_capacity())
    }

    /// This order loses no wake-up: a completion or log record that arrives after the acknowledgements sets the waker
    /// again. The caller must check the queues afterwards.
    fn clear_waker(&self) {
        self.handle.waker.clear();
        self.app_channel.completions.acknowledge_wake();
        self.handle.logs.queue.acknowledge();
    }
}
