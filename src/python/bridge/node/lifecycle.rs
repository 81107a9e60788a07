//! Stops a `DriverHandle`, and connects it to its event loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use pyo3::exceptions::{PyBaseException, PyNotImplementedError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use super::handle::DriverHandle;
use crate::app_channel::{Fatal, Request};
use crate::bridge::asyncio::futures::Future;
use crate::bridge::convert::driver_options::Start;
use crate::bridge::convert::errors::{self, PendingOutcome};
use crate::bridge::process::clock::instant;
use crate::bridge::process::owner::ForeignThread;
use crate::exit::PythonCall;
use crate::interrupts;

/// How long to wait for the driver's thread after its last completion.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check whether the driver's thread has ended.
const JOIN_INTERVAL_S: f64 = 0.001;

/// The phases of a node's lifecycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Not started.
    #[default]
    New,
    /// Its driver runs.
    Running,
    /// The node is ending, because it was closed or its state machine failed. A group also enters this phase when its
    /// node has ended.
    Closing,
    /// Its driver has ended.
    Stopped,
}

/// A node's current phase, and the calls that wait for its next phase.
#[derive(Default)]
pub struct Lifecycle {
    phase: Phase,
    /// Set permanently once the node may stop applying entries. The `DriverHandle` reads it before each entry, without
    /// the lock.
    is_ending: Arc<AtomicBool>,
    /// The options of the driver, until `start` takes them.
    pub options: Option<Start>,
    /// The driver's thread, until it is joined.
    pub thread: Option<JoinHandle<()>>,
    /// The call of `start`, until the node listens.
    pub start_waiter: Option<Future>,
    /// Calls of `close`, until the driver's thread has ended.
    pub close_waiters: Vec<Future>,
    /// When the `drain` timeout of `close` expires. From then on committed entries are not applied.
    pub drain_until: Option<Instant>,
    /// Whether the remaining entries are left to the next start, even before that timeout.
    has_abandoned_entries: bool,
    /// Until when to wait for the end of the driver's thread.
    pub join_until: Option<Instant>,
    /// Why the node stopped by itself, and the exception.
    pub failure: Option<(Fatal, Py<PyBaseException>)>,
}

/// Why a call is refused immediately.
pub enum Refusal {
    /// `start()` was not called.
    New,
    /// Closed, or closing.
    Closed,
    /// The node has stopped by itself.
    Failed(Fatal),
}

impl Lifecycle {
    /// The current phase.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Enters another phase.
    pub fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
        if matches!(phase, Phase::Closing | Phase::Stopped) {
            self.is_ending.store(true, Ordering::Release);
        }
    }

    /// Leaves the remaining entries to the next start.
    pub fn abandon_entries(&mut self) {
        self.has_abandoned_entries = true;
        self.is_ending.store(true, Ordering::Release);
    }

    /// A flag that is false as long as [`Self::has_stopped_applying`] is sure to be false.
    pub fn ending_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_ending)
    }

    /// Whether committed entries are no longer applied, because the node has failed, the `drain` timeout of `close` has
    /// passed, or the driver has ended during a slow write.
    fn has_stopped_applying(&self) -> bool {
        match self.phase {
            _ if self.has_abandoned_entries => true,
            Phase::New | Phase::Running => false,
            Phase::Closing | Phase::Stopped => {
                self.failure.is_some() || self.drain_until.is_some_and(|until| instant() >= until)
            }
        }
    }

    /// Whether calls are accepted.
    pub fn check_running(&self) -> Result<(), Refusal> {
        match (self.phase, &self.failure) {
            (Phase::Running, None) => Ok(()),
            (_, Some((reason, _))) => Err(Refusal::Failed(reason.clone())),
            (Phase::New, None) => Err(Refusal::New),
            (Phase::Closing | Phase::Stopped, None) => Err(Refusal::Closed),
        }
    }

    /// The role of a node that has ended; `None` before.
    pub fn final_role(&self) -> Option<&'static str> {
        match (self.phase, &self.failure) {
            (_, Some(_)) => Some("stopped"),
            (Phase::Stopped, None) => Some("closed"),
            (Phase::New | Phase::Running | Phase::Closing, None) => None,
        }
    }
}

impl DriverHandle {
    /// See [`Lifecycle::has_stopped_applying`].
    #[inline]
    pub(super) fn has_stopped_applying(&self) -> bool {
        self.is_ending.load(Ordering::Acquire) && self.state.lock().lifecycle.has_stopped_applying()
    }

    /// Makes the event loop call `_dispatch`, which handles the driver's messages (completions), while the waker is
    /// set. The driver's thread sets the waker when it has sent a completion.
    pub(super) fn watch(&self, this: &Bound<'_, Self>) -> PyResult<()> {
        let _call = PythonCall::begin();
        let py = this.py();
        let event_loop = self.futures.event_loop(py);
        // The loop runs the callback of `add_reader` with a copy of the current context variables. On a loop without
        // `add_reader`, a thread of the waker schedules `_dispatch` instead. Save a copy of the context for those
        // calls.
        let context = py.import("contextvars")?.call_method0("copy_context")?;
        self.context.get_or_init(|| context.unbind());
        let Some(fd) = self.waker.fd() else { return Ok(()) };
        let added = event_loop.call_method1("add_reader", (fd, this.getattr("_dispatch")?));
        match added {
            Ok(_) => Ok(()),
            Err(error) if error.is_instance_of::<PyNotImplementedError>(py) => {
                let target = py.import("weakref")?.call_method1("ref", (this,))?;
                Ok(self.waker.use_thread(event_loop.clone().unbind(), target.unbind(), schedule_threadsafe)?)
            }
            Err(error) => Err(error),
        }
    }

    /// Makes `event_loop` call `_dispatch` once, through its method `method_name`. As elsewhere in this file, the
    /// `PythonCall` guard makes the interpreter's exit wait until Rust has returned from Python code.
    pub(super) fn schedule_dispatch(
        &self,
        this: &Bound<'_, Self>,
        event_loop: &Bound<'_, PyAny>,
        method_name: &str,
    ) -> PyResult<()> {
        let _call = PythonCall::begin();
        let keywords = PyDict::new(this.py());
        keywords.set_item("context", self.context.get())?;
        let dispatch = this.getattr("_dispatch")?;
        interrupts::retry(this.py(), || event_loop.call_method(method_name, (&dispatch,), Some(&keywords)))?;
        Ok(())
    }

    /// Stops the event loop from calling `_dispatch`.
    pub(super) fn unwatch(&self, py: Python<'_>) {
        let _call = PythonCall::begin();
        // Only a waker with a descriptor, and without its own thread, was registered with `add_reader`.
        if let Some(fd) = self.waker.fd()
            && !self.waker.has_thread()
        {
            let removed = interrupts::retry(py, || self.futures.event_loop(py).call_method1("remove_reader", (fd,)));
            if let Err(error) = removed {
                interrupts::report(py, error, None);
            }
        }
        self.waker.close();
    }

    /// Asks the driver to end after it has taken everything that was proposed.
    pub(super) fn request_close(&self, drain: Duration) {
        self.flush();
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::Close { drain });
        }
    }

    /// Stops this node because its state machine failed: every call fails now, and the driver is asked to end.
    pub(crate) fn fail(&self, py: Python<'_>, message: String, cause: Option<PyErr>) {
        self.log_stop(py, &message, cause.as_ref());
        self.fail_all(py, Some((Fatal::new(message), cause)));
        self.request_close(Duration::ZERO);
        let mut state = self.state.lock();
        if state.lifecycle.phase == Phase::Running {
            state.lifecycle.set_phase(Phase::Closing);
        }
    }

    /// Logs why the node has stopped, whether or not a call is pending.
    fn log_stop(&self, py: Python<'_>, message: &str, cause: Option<&PyErr>) {
        // KeyboardInterrupt and SystemExit need no log record: the event loop raises them to the application.
        if cause.is_some_and(|cause| interrupts::stops_event_loop(py, cause)) {
            return;
        }
        let subject = match &self.identity.group_name {
            Some(group) => format!("this node's replica of {group}"),
            None => self.name(),
        };
        // `aioraft._binding._cluster._failure_log` knows the record by this text.
        let arguments = ("%s has stopped: %s", subject, message);
        // If aioraft itself has refused this build, the message has the cause and the fix, and needs no traceback.
        let cause = cause.filter(|cause| !errors::refuses_build(py, cause));
        self.logs.loggers.error(py, "node", arguments, ("node", self.identity.node_id), cause);
    }

    /// Handles the driver's last completion. If the node has failed before it listened, the call of `start` gets the
    /// reason.
    pub(super) fn handle_stopped(&self, py: Python<'_>, fatal: Option<Fatal>) {
        if let Some(fatal) = &fatal {
            let start_waiter = self.state.lock().lifecycle.start_waiter.take();
            if let Some(future) = start_waiter {
                self.futures.fail(py, future.bind(py), interrupts::build_error(py, || errors::of_start(py, fatal)));
            }
        }
        self.end(py, fatal);
    }

    /// Marks the node as stopped and fails all calls, because the driver has ended. `reason` is `None` if the driver
    /// was asked to end.
    pub(crate) fn end(&self, py: Python<'_>, reason: Option<Fatal>) {
        self.unwatch(py);
        self.state_machine.end(py);
        let mut state = self.state.lock();
        // Set the phase first: a call that another thread adds after `fail_all` would wait for ever.
        state.lifecycle.set_phase(Phase::Stopped);
        state.lifecycle.join_until = Some(instant() + JOIN_TIMEOUT);
        drop(state);
        self.fail_all(py, reason.map(|reason| (reason, None)));
    }

    /// Closes this group because its `node` has ended. Remaining entries are applied only until the node's deadline for
    /// closing.
    pub(super) fn close_with(&self, node: &Self) {
        let until = node.state.lock().lifecycle.drain_until.unwrap_or_else(instant);
        let mut state = self.state.lock();
        if state.lifecycle.phase == Phase::Running {
            state.lifecycle.set_phase(Phase::Closing);
            state.lifecycle.drain_until = Some(until);
        }
    }

    /// Fails all pending calls except `close`, and stores why.
    fn fail_all(&self, py: Python<'_>, failure: Option<(Fatal, Option<PyErr>)>) {
        let failure = failure.map(|(reason, cause)| {
            let error = interrupts::build_error(py, || errors::fatal_error(&reason, None));
            let outdated = || reason.is_build_outdated.then(|| errors::OutdatedBuild::new_err(reason.message.clone()));
            error.set_cause(py, cause.or_else(outdated));
            (reason, error.into_value(py))
        });
        let mut state = self.state.lock();
        // Only the first failure is stored.
        let unused = match &state.lifecycle.failure {
            None => std::mem::replace(&mut state.lifecycle.failure, failure),
            Some(_) => failure,
        };
        let reason = state.lifecycle.failure.as_ref().map(|(reason, _)| reason.clone());
        state.leadership.clear();
        let lists = state.calls.lists.take_all();
        let futures = state.take_futures();
        let captures = std::mem::take(&mut state.capture_space_waiters);
        drop(state);
        drop(unused);
        let cause = self.failure_cause(py);
        // Fail each snapshot that waits for buffer space, then wake the task that writes it.
        for (capture, future) in captures {
            capture.get().abandon();
            self.futures.resolve(py, future.bind(py), py.None());
        }
        // `commitment` is what is known of a call's outcome. `closed_error` takes `Some(false)` for "not committed",
        // and `None` for unknown.
        let error = |commitment| match &reason {
            Some(reason) => {
                let error = errors::stopped_error(py, reason, commitment);
                error.set_cause(py, cause.as_ref().map(|cause| cause.clone_ref(py)));
                error
            }
            None => {
                let committed = (commitment != PendingOutcome::Unknown).then_some(false);
                interrupts::build_error(py, || errors::closed_error(committed))
            }
        };
        for (future, commitment) in futures {
            self.futures.fail(py, future.bind(py), error(commitment));
        }
        // A call of `propose_many` does not fail as a whole: each item without a result gets the exception.
        for list in lists {
            let fill = |result: Option<Py<PyAny>>| {
                result.unwrap_or_else(|| error(PendingOutcome::Unknown).into_value(py).into_any())
            };
            let results: Vec<_> = list.results.into_iter().map(fill).collect();
            self.futures.resolve(py, list.future.bind(py), results);
        }
    }

    /// Starts to join the driver's thread, if the driver has ended.
    pub(super) fn reap_if_stopped(this: &Bound<'_, Self>) -> PyResult<()> {
        let state = this.get().state.lock();
        // A simulated driver has no thread.
        let is_awaited = state.lifecycle.thread.is_some() || !state.lifecycle.close_waiters.is_empty();
        let is_due = state.lifecycle.phase == Phase::Stopped && is_awaited;
        drop(state);
        if is_due {
            Self::reap(this)?;
        }
        Ok(())
    }

    /// Completes `close` when the driver's thread has ended or `JOIN_TIMEOUT` is over. Until then, schedules the next
    /// check.
    pub(super) fn reap(this: &Bound<'_, Self>) -> PyResult<()> {
        let py = this.py();
        let handle = this.get();
        let mut state = handle.state.lock();
        let has_ended = state.lifecycle.thread.as_ref().is_none_or(JoinHandle::is_finished);
        let has_timed_out = state.lifecycle.join_until.is_some_and(|until| instant() >= until);
        if !has_ended && !has_timed_out {
            drop(state);
            return handle.reap_later(this);
        }
        let thread = state.lifecycle.thread.take();
        let close_waiters = std::mem::take(&mut state.lifecycle.close_waiters);
        drop(state);
        if has_ended && let Some(thread) = thread {
            // The driver has sent its last completion, so even a panic after that changes nothing.
            let _ = thread.join();
        }
        handle.logs.emit(py, usize::MAX);
        handle.futures.resolve_all(py, close_waiters);
        Ok(())
    }

    fn reap_later(&self, this: &Bound<'_, Self>) -> PyResult<()> {
        let event_loop = self.futures.event_loop(this.py());
        let reap = this.getattr("_reap")?;
        interrupts::retry(this.py(), || event_loop.call_method1("call_later", (JOIN_INTERVAL_S, &reap)))?;
        Ok(())
    }
}

impl Drop for DriverHandle {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        let thread = state.lifecycle.thread.take();
        if self.owner.check() == Err(ForeignThread::Process) {
            // In a forked child the driver's thread does not exist, and its locks may stay locked for ever.
            std::mem::forget(thread);
            return;
        }
        self.waker.close();
        if let Phase::Running | Phase::Closing = state.lifecycle.phase
            && let Some(app_channel) = self.app_channel.get()
        {
            app_channel.inbox.request(Request::Close { drain: Duration::ZERO });
        }
        // The thread ends by itself. Joining it here could block the interpreter.
        drop(thread);
    }
}

/// For the waker's thread. Fails if `target` is None, because the node or client has been freed.
fn schedule_threadsafe(target: &Bound<'_, PyAny>, event_loop: &Bound<'_, PyAny>) -> PyResult<()> {
    let target = target.cast::<DriverHandle>()?;
    target.get().schedule_dispatch(target, event_loop, "call_soon_threadsafe")
}
