//! Checks that precede a call: the right process, thread and event loop, a running node, and time left.

use std::sync::atomic::Ordering;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::DriverHandle;
use crate::app_channel::AppChannel;
use crate::bridge::convert::errors::{self, NodeClosedError, ReentrantCallError, WrongLoopError};
use crate::bridge::node::lifecycle::Refusal;
use crate::bridge::node::state::State;
use crate::bridge::process::clock::now_ns;
use crate::bridge::process::owner::ForeignThread;

impl DriverHandle {
    /// Checks that this process has created the node, and has not inherited it through a fork.
    pub(super) fn check_process(&self) -> PyResult<()> {
        match self.owner.check() {
            Err(ForeignThread::Process) => self.check_owner(),
            _ => Ok(()),
        }
    }

    /// Checks that the current thread and process have created the node.
    pub(super) fn check_owner(&self) -> PyResult<()> {
        self.owner.check().map_err(|caller| {
            let name = self.name();
            WrongLoopError::new_err(match caller {
                ForeignThread::Process => format!(
                    "{name} was started before this process was forked and runs only in the parent: start nodes, and \
                     open groups, after forking"
                ),
                ForeignThread::Thread => format!(
                    "{name} was called from another thread, not its event loop's: use \
                     asyncio.run_coroutine_threadsafe, or loop.call_soon_threadsafe"
                ),
            })
        })
    }

    /// Checks that the current event loop is the node's.
    pub(crate) fn check_loop(&self, py: Python<'_>) -> PyResult<()> {
        self.check_owner()?;
        if self.futures.is_loop_current(py)? {
            return Ok(());
        }
        Err(WrongLoopError::new_err(format!(
            "{} belongs to another event loop than the running one: use it in the loop in which it was \
             started. Under pytest-asyncio, give the fixture that starts it and the tests that use it the same \
             loop_scope",
            self.name()
        )))
    }

    /// Checks that the caller may wait for a future: it runs on the node's event loop, and not inside `apply`.
    pub(super) fn check_call(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if self.callbacks.is_applying.load(Ordering::Relaxed) {
            return Err(ReentrantCallError::new_err(
                "this call was made inside apply, and would wait for apply itself: return from apply first, \
                 and make the call from a task",
            ));
        }
        Ok(())
    }

    /// Raises unless the node accepts calls: it has started, and has neither failed nor begun to close.
    pub(super) fn check_running(&self, py: Python<'_>) -> PyResult<()> {
        let admitted = self.state.lock().lifecycle.check_running();
        admitted.map_err(|refusal| self.refusal_with_cause(py, refusal))
    }

    /// The queues to and from the driver of a running node. Raises as `check_running` does.
    pub(crate) fn running_channel(&self, py: Python<'_>) -> PyResult<&AppChannel> {
        let admitted = self.admit_call(&self.state.lock());
        admitted.map_err(|refusal| self.refusal_with_cause(py, refusal))
    }

    /// As [`Self::running_channel`], for a caller that holds the lock.
    #[inline]
    pub(super) fn admit_call(&self, state: &State) -> Result<&AppChannel, Refusal> {
        state.lifecycle.check_running()?;
        self.app_channel.get().ok_or(Refusal::New)
    }

    /// The exception for a refused call. The state must not be locked.
    #[cold]
    pub(super) fn refusal_with_cause(&self, py: Python<'_>, refusal: Refusal) -> PyErr {
        let error = refusal_error(refusal);
        error.set_cause(py, self.failure_cause(py));
        error
    }

    /// The exception that `apply` raised, if it stopped the node.
    pub(crate) fn failure_cause(&self, py: Python<'_>) -> Option<PyErr> {
        let failure = self.state.lock().lifecycle.failure.as_ref().map(|(_, error)| error.clone_ref(py));
        PyErr::from_value(failure?.into_bound(py).into_any()).cause(py)
    }

    /// As `running_channel`, for a call that waits: it must also pass `check_call`.
    pub(crate) fn channel_for_call(&self, py: Python<'_>) -> PyResult<&AppChannel> {
        self.check_call(py)?;
        self.running_channel(py)
    }

    /// As [`Self::channel_for_call`], with the current time and the call's deadline. If no time is left, raises
    /// `timeout_error`, so that the call is not sent: the driver's timeout error would name a misleading reason.
    pub(super) fn channel_and_deadline(
        &self,
        py: Python<'_>,
        timeout: Option<f64>,
        timeout_error: fn() -> PyErr,
    ) -> PyResult<(&AppChannel, u64, Option<u64>)> {
        self.check_call(py)?;
        let (now_ns, deadline_ns) = now_and_deadline(timeout)?;
        let app_channel = self.running_channel(py)?;
        if is_expired(timeout) {
            return Err(timeout_error());
        }
        Ok((app_channel, now_ns, deadline_ns))
    }
}

/// The current time and the deadline, on the driver's clock.
pub(super) fn now_and_deadline(timeout: Option<f64>) -> PyResult<(u64, Option<u64>)> {
    let now_ns = now_ns();
    let Some(seconds) = timeout else { return Ok((now_ns, None)) };
    if seconds.is_nan() {
        return Err(PyValueError::new_err("timeout is NaN: pass seconds, or None to wait indefinitely"));
    }
    // The cast saturates: a negative timeout is over at once, an infinite one never ends.
    Ok((now_ns, Some(now_ns.saturating_add((seconds * 1e9) as u64))))
}

/// Whether no time is left for a call. Such a call is not sent.
pub(super) fn is_expired(timeout: Option<f64>) -> bool {
    timeout.is_some_and(|seconds| seconds <= 0.0)
}

/// The exception for a refused call. Each `false` says that nothing was committed.
pub(super) fn refusal_error(refusal: Refusal) -> PyErr {
    match refusal {
        Refusal::New => NodeClosedError::new_err(("the node has not been started: await start() first", false)),
        Refusal::Closed => NodeClosedError::new_err(("the node is closed: make a new one", false)),
        Refusal::Failed(why) => errors::fatal_error(&why, Some(false)),
    }
}
