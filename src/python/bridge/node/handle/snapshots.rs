//! Snapshots, repairs, and the records that the next replay is checked against.

use std::sync::Arc;

use pyo3::prelude::*;

use super::DriverHandle;
use crate::app_channel::{ReplayRequest, Request, Wake};
use crate::bridge::asyncio::loop_waker::LoopWakerHandle;
use crate::bridge::calls::pending::Call;
use crate::bridge::convert::errors::{self, SnapshotError};
use crate::bridge::node::lifecycle::Phase;
use crate::bridge::state_machine::snapshot_writer::Capture;
use crate::hints::{FutureOf, Nothing};
use crate::interrupts;

#[pymethods]
impl DriverHandle {
    /// Take a snapshot, or wait for the one that is being taken. The future resolves with its index once it is durable,
    /// or fails with `SnapshotError` or `SnapshotTimeoutError`. Raises `SnapshotError` if the state machine does not
    /// support snapshots.
    #[pyo3(signature = (timeout: "float | None"))]
    fn snapshot<'py>(&self, py: Python<'py>, timeout: Option<f64>) -> PyResult<FutureOf<'py, u64>> {
        self.channel_for_call(py)?;
        if !self.identity.takes_snapshots {
            return Err(SnapshotError::new_err(
                "the state machine has no snapshot(), so the log is never compacted: override snapshot() and restore()",
            ));
        }
        let (app_channel, _, deadline_ns) = self.channel_and_deadline(py, timeout, errors::no_time_for_snapshot)?;
        self.call(py, Call::Snapshot, |token| app_channel.inbox.request(Request::Snapshot { token, deadline_ns }))
    }

    /// Replace the state by that of the member `source`. No entry is applied meanwhile. The future resolves with the
    /// index of that state once it is restored.
    #[pyo3(signature = (source: "int", timeout: "float | None"))]
    fn repair<'py>(&self, py: Python<'py>, source: u64, timeout: Option<f64>) -> PyResult<FutureOf<'py, u64>> {
        let (app_channel, _, deadline_ns) = self.channel_and_deadline(py, timeout, errors::no_time_for_snapshot)?;
        self.call(py, Call::Snapshot, |token| app_channel.inbox.request(Request::Repair { token, source, deadline_ns }))
    }

    /// Make the commands of this node and of its clients wait, until this is called with None. Those that time out
    /// meanwhile name `reason`.
    #[pyo3(signature = (reason: "str | None"))]
    fn pause_commands(&self, py: Python<'_>, reason: Option<String>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::PauseCommands { reason });
        }
        Ok(())
    }

    /// Take a snapshot if a replay would apply a command, and keep the log. Does nothing if the node does not run.
    fn checkpoint(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Ok(app_channel) = self.running_channel(py) {
            app_channel.inbox.request(Request::Replay(ReplayRequest::Checkpoint));
        }
        Ok(())
    }

    /// Store what `digests` returns, for the check of the next replay. It gets a digest of all results so far, and
    /// describes the present state. `is_in_doubt` comes back in `ReplayCheck.begin`. Does nothing if the node does not
    /// run, or its own replay is not checked yet.
    #[pyo3(signature = (digests: "object", is_in_doubt: "bool"))]
    fn store_check(&self, py: Python<'_>, digests: &Bound<'_, PyAny>, is_in_doubt: bool) -> PyResult<()> {
        self.check_call(py)?;
        let results = self.state_machine.replay.take_results();
        if let Ok(app_channel) = self.running_channel(py)
            && !self.state_machine.replay.is_pending()
        {
            let digests = digests.call1((results,))?.extract()?;
            app_channel.inbox.request(Request::Replay(ReplayRequest::Check {
                index: app_channel.cursor.applied(),
                digests,
                is_in_doubt,
            }));
        }
        Ok(())
    }

    /// Store `memo` in the log, in place of an earlier one of this name. The next run gets it in `begin` of its checks.
    /// It may be called inside `apply`, and while the node closes.
    #[pyo3(signature = (name: "str", memo: "bytes"))]
    fn store_memo(&self, name: String, memo: Vec<u8>) -> PyResult<()> {
        self.check_owner()?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::Replay(ReplayRequest::Memo { name, memo }));
        }
        Ok(())
    }

    /// Report the size of the state for which a metadata snapshot is being taken (rule P6).
    #[pyo3(signature = (size_bytes: "int"))]
    fn report_durable_size(&self, size_bytes: u64) -> PyResult<()> {
        self.check_owner()?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::Replay(ReplayRequest::DurableSize(size_bytes)));
        }
        Ok(())
    }

    /// Make the outcomes of idempotency keys survive a power failure, before the state that their commands have changed
    /// does. This blocks, and any thread may call it.
    fn sync_outcomes(&self, py: Python<'_>) -> PyResult<()> {
        self.state_machine.recorder().map_or(Ok(()), |recorder| recorder.sync(py))
    }

    /// Wait until `capture`, a snapshot that is being written, has space for a chunk, or has ended. The future never
    /// fails.
    fn wait_capture_space<'py>(&self, py: Python<'py>, capture: Py<Capture>) -> PyResult<FutureOf<'py, Nothing>> {
        self.check_owner()?;
        let future = self.futures.create(py)?;
        let handle: Arc<dyn Wake> = Arc::new(LoopWakerHandle(Arc::clone(&self.waker)));
        let is_running = matches!(self.state.lock().lifecycle.phase(), Phase::Running | Phase::Closing);
        if !is_running {
            capture.get().abandon();
        }
        // Add the waiter before calling `wake_on_capacity`, which may wake the loop immediately.
        self.state.lock().capture_space_waiters.push((capture.clone_ref(py), future.clone().unbind()));
        // False means that there is space already, so no wake-up will come.
        if capture.get().inner.wake_on_capacity(handle) {
            return Ok(future.into());
        }
        interrupts::scope(|| {
            self.resume_captures(py);
            Ok(future.into())
        })
    }
}
