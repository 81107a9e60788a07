//! `TaskFuture`: a future that only one task awaits. `Wakeups` resumes many such tasks in one callback of the loop.
//!
//! Creating an `asyncio.Future`, scheduling its callback and running that callback take eight calls of the loop's
//! Python functions. Under load, these calls limit the rate of proposals. A task can await any object with the
//! attribute `_asyncio_future_blocking` (`asyncio.isfuture`), so `TaskFuture` has only the methods that a task uses.
//! Code that inspects what a task awaits can notice the difference. For example, anyio does not cancel a task whose
//! `asyncio.Future` is done, but it does cancel one whose `TaskFuture` is done.
//!
//! A `PythonCall` guard makes the interpreter's exit wait while Rust calls Python code. During that wait, `Wakeups`
//! resumes no task.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pyo3::exceptions::asyncio::{CancelledError, InvalidStateError};
use pyo3::exceptions::{PyBaseException, PyRuntimeError, PyStopIteration};
use pyo3::prelude::*;
use pyo3::types::PyCFunction;
use pyo3::{PyTraverseError, PyVisit};

use super::futures::schedule_done_callback;
use crate::app_channel::Token;
use crate::exit::PythonCall;
use crate::interrupts;
use crate::once::FirstValue;

/// The future of a call. Only the task that made the call awaits it, and does so at once.
#[pyclass(frozen, module = "aioraft._core")]
pub struct TaskFuture {
    event_loop: Py<PyAny>,
    /// Whether the task has yielded this future by `await`, and not by a bare `yield`. asyncio checks that.
    is_blocking: AtomicBool,
    state: Mutex<FutureState>,
}

#[derive(Default)]
struct FutureState {
    /// `None` while the future is pending.
    end: Option<FutureEnd>,
    task: Option<Callback>,
    /// The client's query that a cancellation of this future ends.
    query: Option<CancellableQuery>,
}

/// A client's query, and how to end it.
pub struct CancellableQuery {
    /// The client that has sent the query.
    pub client: Py<PyAny>,
    /// Identifies the query.
    pub token: Token,
    /// Called with the client and the token when the future is cancelled.
    pub cancel: fn(&Bound<'_, PyAny>, Token),
}

enum FutureEnd {
    Result(Py<PyAny>),
    Exception(Py<PyBaseException>),
    /// The message for `CancelledError`.
    Cancelled(Option<Py<PyAny>>),
}

/// The function that resumes a task, and the `contextvars.Context` in which the task runs.
struct Callback {
    function: Py<PyAny>,
    context: Py<PyAny>,
}

impl TaskFuture {
    /// A pending future.
    pub fn new(event_loop: &Bound<'_, PyAny>) -> Self {
        Self { event_loop: event_loop.clone().unbind(), is_blocking: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Makes `cancel` end this query of a client.
    pub fn set_query(&self, query: CancellableQuery) {
        self.state.lock().query = Some(query);
    }

    /// Gives a pending future its result, without resuming its task. Returns false if it had ended before.
    #[inline]
    pub(super) fn set_result(&self, result: Py<PyAny>) -> bool {
        self.settle(FutureEnd::Result(result))
    }

    /// Ends a pending future. Returns false if it had ended before.
    fn settle(&self, end: FutureEnd) -> bool {
        let mut state = self.state.lock();
        if state.end.is_some() {
            drop(state); // unlock first, because dropping `end` can run Python code
            return false;
        }
        state.end = Some(end);
        true
    }

    /// Lets the loop resume the task in a callback of its own, as `asyncio.Future` does.
    pub(super) fn schedule(this: &Bound<'_, Self>) -> PyResult<()> {
        let _call = PythonCall::begin();
        let py = this.py();
        let Some(Callback { function, context }) = this.get().state.lock().task.take() else { return Ok(()) };
        let event_loop = this.get().event_loop.bind(py);
        interrupts::scope(|| schedule_done_callback(event_loop, this, function.bind(py), context.bind(py)))
    }

    /// Resumes the task of a future that has a result. The task runs until its next `await`.
    ///
    /// A task calls `result()` on the argument of its callback, only to find out whether that raises. It then takes the
    /// result from the future that it awaits. CPython's own task skips that call for an `asyncio.Future`, so it gets
    /// `any_resolved`, which is one.
    pub(super) fn resume(this: &Bound<'_, Self>, any_resolved: &Bound<'_, PyAny>) -> PyResult<()> {
        let Some(_call) = PythonCall::begin_unless_exit_waits() else { return Ok(()) };
        let py = this.py();
        let Some(Callback { function, context }) = this.get().state.lock().task.take() else { return Ok(()) };
        // The unbound function, because a bound method for each task would cost an allocation.
        static RUN: FirstValue<Py<PyAny>> = FirstValue::new();
        let run = RUN
            .get_or_try_init(py, || py.import("contextvars")?.getattr("Context")?.getattr("run").map(Bound::unbind))?;
        let is_native_task = function.bind(py).is_instance_of::<PyCFunction>();
        let argument = if is_native_task { any_resolved } else { this.as_any() };
        run.bind(py).call1((context, function, argument)).map(drop)
    }

    /// The result or the exception; `None` while the future is pending.
    fn outcome(&self, py: Python<'_>) -> Option<PyResult<Py<PyAny>>> {
        let end = self.state.lock().end.as_ref().map(|end| end.clone_ref(py))?;
        Some(match end {
            FutureEnd::Result(result) => Ok(result),
            FutureEnd::Exception(error) => Err(PyErr::from_value(error.into_bound(py).into_any())),
            FutureEnd::Cancelled(None) => Err(CancelledError::new_err(())),
            FutureEnd::Cancelled(Some(message)) => Err(CancelledError::new_err((message,))),
        })
    }
}

impl FutureEnd {
    fn clone_ref(&self, py: Python<'_>) -> Self {
        match self {
            Self::Result(result) => Self::Result(result.clone_ref(py)),
            Self::Exception(error) => Self::Exception(error.clone_ref(py)),
            Self::Cancelled(message) => Self::Cancelled(message.as_ref().map(|message| message.clone_ref(py))),
        }
    }
}

#[pymethods]
impl TaskFuture {
    fn __await__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, Self>> {
        if let Some(outcome) = slf.get().outcome(slf.py()) {
            return Err(PyStopIteration::new_err((outcome?,)));
        }
        slf.get().set_blocking(true);
        Ok(slf.clone())
    }

    #[getter(_asyncio_future_blocking)]
    fn is_blocking(&self) -> bool {
        self.is_blocking.load(Ordering::Relaxed)
    }

    #[setter(_asyncio_future_blocking)]
    fn set_blocking(&self, is_blocking: bool) {
        self.is_blocking.store(is_blocking, Ordering::Relaxed);
    }

    /// As `asyncio.Future.get_loop`.
    fn get_loop(&self, py: Python<'_>) -> Py<PyAny> {
        self.event_loop.clone_ref(py)
    }

    /// As `asyncio.Future.add_done_callback`, for one callback.
    #[pyo3(signature = (function, /, *, context))]
    fn add_done_callback(slf: &Bound<'_, Self>, function: Py<PyAny>, context: Py<PyAny>) -> PyResult<()> {
        let mut state = slf.get().state.lock();
        if state.task.is_some() {
            drop(state);
            return Err(PyRuntimeError::new_err(
                "another task awaits this call already: make a separate call in each task",
            ));
        }
        state.task = Some(Callback { function, context });
        let has_ended = state.end.is_some();
        drop(state);
        if has_ended {
            Self::schedule(slf)?;
        }
        Ok(())
    }

    /// As `asyncio.Future.result`.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.outcome(py).unwrap_or_else(|| Err(InvalidStateError::new_err("the call has not ended: await it")))
    }

    /// As `asyncio.Future.done`.
    fn done(&self) -> bool {
        self.state.lock().end.is_some()
    }

    /// As `asyncio.Future.cancelled`.
    fn cancelled(&self) -> bool {
        matches!(self.state.lock().end, Some(FutureEnd::Cancelled(_)))
    }

    /// As `asyncio.Future.cancel`.
    #[pyo3(signature = (msg = None))]
    fn cancel(slf: &Bound<'_, Self>, msg: Option<Py<PyAny>>) -> PyResult<bool> {
        let was_pending = slf.get().settle(FutureEnd::Cancelled(msg));
        if was_pending {
            let query = slf.get().state.lock().query.take();
            if let Some(CancellableQuery { client, token, cancel }) = query {
                cancel(client.bind(slf.py()), token);
            }
            Self::schedule(slf)?;
        }
        Ok(was_pending)
    }

    /// End the future with `exception`, or with `result` if `exception` is None. Do nothing if it has already ended.
    fn end(slf: &Bound<'_, Self>, result: Py<PyAny>, exception: Option<Py<PyBaseException>>) -> PyResult<()> {
        if slf.get().settle(exception.map_or(FutureEnd::Result(result), FutureEnd::Exception)) {
            Self::schedule(slf)
        } else {
            Ok(())
        }
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)?;
        // Skipping a locked `state` is safe: the garbage collector sees fewer references, and so only collects less.
        let Some(state) = self.state.try_lock() else { return Ok(()) };
        if let Some(Callback { function, context }) = &state.task {
            visit.call(function)?;
            visit.call(context)?;
        }
        visit.call(state.query.as_ref().map(|query| &query.client))?;
        match &state.end {
            Some(FutureEnd::Result(held) | FutureEnd::Cancelled(Some(held))) => visit.call(held),
            Some(FutureEnd::Exception(error)) => visit.call(error),
            Some(FutureEnd::Cancelled(None)) | None => Ok(()),
        }
    }

    fn __clear__(&self) {
        let held = self.state.try_lock().map(|mut state| std::mem::take(&mut *state));
        drop(held);
    }
}
