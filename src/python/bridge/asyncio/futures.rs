//! asyncio futures of one event loop.
//!
//! A `PythonCall` guard makes the interpreter's exit wait while Rust calls Python code, which could otherwise abort the
//! process.

use pyo3::IntoPyObjectExt as _;
use pyo3::PyTraverseError;
use pyo3::exceptions::asyncio::InvalidStateError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyType};

use super::task_future::TaskFuture;
use super::wakeups::{self, Wakeups};
use crate::exit::PythonCall;
use crate::interrupts;
use crate::once::intern;

/// An asyncio future, or an object with the methods `end(result, exception)` and `done()`: a [`TaskFuture`], or the
/// `call` of `DriverHandle.propose_for_thread`.
pub type Future = Py<PyAny>;

/// Creates, resolves and fails futures of one event loop, on its thread only.
pub struct Futures {
    event_loop: Py<PyAny>,
    is_running: Py<PyAny>,
    running_loop: Py<PyAny>,
    create: Py<PyAny>,
    class: Py<PyType>,
    wakeups: Py<Wakeups>,
    // Unbound functions of the future's class: a bound method for each future would cost an allocation.
    set_result: Py<PyAny>,
    set_exception: Py<PyAny>,
}

impl Futures {
    /// Looks up the functions with which this event loop's futures are created and resolved.
    pub fn new(event_loop: &Bound<'_, PyAny>, is_simulated: bool) -> PyResult<Self> {
        let create = event_loop.getattr("create_future")?;
        let any_resolved = create.call0()?;
        any_resolved.call_method1("set_result", (event_loop.py().None(),))?;
        let class = any_resolved.get_type();
        Ok(Self {
            event_loop: event_loop.clone().unbind(),
            is_running: event_loop.getattr("is_running")?.unbind(),
            running_loop: event_loop.py().import("asyncio")?.getattr("_get_running_loop")?.unbind(),
            create: create.unbind(),
            set_result: class.getattr("set_result")?.unbind(),
            set_exception: class.getattr("set_exception")?.unbind(),
            class: class.unbind(),
            wakeups: Py::new(event_loop.py(), Wakeups::new(event_loop, any_resolved.unbind(), is_simulated))?,
        })
    }

    /// The event loop of the futures.
    pub fn event_loop<'py>(&self, py: Python<'py>) -> &Bound<'py, PyAny> {
        self.event_loop.bind(py)
    }

    /// The callback that resumes the tasks of [`TaskFuture`]s.
    pub fn wakeups<'py>(&self, py: Python<'py>) -> &Bound<'py, Wakeups> {
        self.wakeups.bind(py)
    }

    /// Uses the [`Wakeups`] of `host`, so that thousands of groups need only one timer.
    pub fn share_wakeups(&mut self, py: Python<'_>, host: &Self) {
        if self.event_loop.is(&host.event_loop) {
            self.wakeups = host.wakeups.clone_ref(py);
        }
    }

    /// Whether a caller on the loop's thread may use these futures: no other loop runs there.
    pub fn is_loop_current(&self, py: Python<'_>) -> PyResult<bool> {
        // A thread runs only one loop at a time. So if this loop runs, no other one does.
        if wakeups::is_resumed_on(&self.event_loop) {
            return Ok(true);
        }
        let _call = PythonCall::begin();
        if self.is_running.bind(py).call0()?.is_truthy()? {
            return Ok(true);
        }
        let running = self.running_loop.bind(py).call0()?;
        // If no loop runs now, for example between two runs of this one, the futures may still be used.
        Ok(running.is_none() || running.is(self.event_loop(py)))
    }

    /// A pending future.
    pub fn create<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let _call = PythonCall::begin();
        self.create.bind(py).call0()
    }

    /// A pending [`TaskFuture`].
    pub fn create_for_task<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Bound::new(py, TaskFuture::new(self.event_loop(py))).map(Bound::into_any)
    }

    /// A future that is resolved already.
    pub fn resolved<'py>(&self, py: Python<'py>, value: impl IntoPyObject<'py>) -> PyResult<Bound<'py, PyAny>> {
        let future = self.create(py)?;
        self.resolve(py, &future, value);
        Ok(future)
    }

    /// Resolves `future`, unless its caller has cancelled it.
    pub fn resolve<'py>(&self, py: Python<'py>, future: &Bound<'py, PyAny>, value: impl IntoPyObject<'py>) {
        let _call = PythonCall::begin();
        let set = value.into_bound_py_any(py).and_then(|value| {
            if self.is_asyncio_future(future) {
                self.set(&self.set_result, future, &value)
            } else {
                future.call_method1("end", (value, py.None())).map(drop)
            }
        });
        report_set_error(py, future, set);
    }

    /// Resolves or fails `future`, unless its caller has cancelled it.
    pub fn end<'py>(&self, py: Python<'py>, future: &Bound<'py, PyAny>, outcome: PyResult<Bound<'py, PyAny>>) {
        match outcome {
            Ok(value) => self.resolve(py, future, value),
            Err(error) => self.fail(py, future, error),
        }
    }

    /// Resolves `futures` with None, as [`Self::resolve`].
    pub fn resolve_all(&self, py: Python<'_>, futures: impl IntoIterator<Item = Future>) {
        for future in futures {
            self.resolve(py, future.bind(py), py.None());
        }
    }

    /// Fails `future`, unless its caller has cancelled it. `error` must come from [`interrupts::build_error`].
    pub fn fail<'py>(&self, py: Python<'py>, future: &Bound<'py, PyAny>, error: PyErr) {
        let _call = PythonCall::begin();
        let error = error.into_value(py);
        let set = if self.is_asyncio_future(future) {
            self.set(&self.set_exception, future, error.bind(py))
        } else {
            future.call_method1("end", (py.None(), error)).map(drop)
        };
        report_set_error(py, future, set);
    }

    /// Calls `setter`, which is `set_result` or `set_exception`, on an asyncio future.
    fn set(&self, setter: &Py<PyAny>, future: &Bound<'_, PyAny>, value: &Bound<'_, PyAny>) -> PyResult<()> {
        let py = future.py();
        // A future that is interrupted while it schedules its callbacks forgets them. Its task would never resume, not
        // even if it is cancelled.
        let callbacks = future.getattr_opt(intern!(py, "_callbacks"))?;
        let Err(error) = setter.bind(py).call1((future, value)) else { return Ok(()) };
        interrupts::defer(py, error)?;
        if !Self::is_done(py, future.as_unbound()) {
            return setter.bind(py).call1((future, value)).map(drop);
        }
        let Some(callbacks) = callbacks.and_then(|callbacks| callbacks.cast_into::<PyList>().ok()) else {
            return Ok(());
        };
        for callback in callbacks {
            let (function, context) = callback.extract::<(Bound<'_, PyAny>, Bound<'_, PyAny>)>()?;
            if !is_scheduled(self.event_loop(py), future, &function)? {
                schedule_done_callback(self.event_loop(py), future, &function, &context)?;
            }
        }
        Ok(())
    }

    fn is_asyncio_future(&self, future: &Bound<'_, PyAny>) -> bool {
        future.get_type().is(&self.class)
    }

    /// Whether `future` is resolved or cancelled. A future whose `done()` raises counts as done.
    pub fn is_done(py: Python<'_>, future: &Py<PyAny>) -> bool {
        interrupts::retry(py, || future.call_method0(py, "done")?.is_truthy(py)).unwrap_or(true)
    }

    /// For the garbage collector.
    pub fn traverse(&self, visit: pyo3::PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)?;
        visit.call(&self.is_running)?;
        visit.call(&self.running_loop)?;
        visit.call(&self.wakeups)?;
        visit.call(&self.create)
    }
}

/// Makes the loop call `function(future)` in `context`, exactly once even if `call_soon` is interrupted. A second call
/// would resume a task while it awaits something else.
pub(super) fn schedule_done_callback(
    event_loop: &Bound<'_, PyAny>,
    future: &Bound<'_, PyAny>,
    function: &Bound<'_, PyAny>,
    context: &Bound<'_, PyAny>,
) -> PyResult<()> {
    let py = future.py();
    let keywords = PyDict::new(py);
    keywords.set_item(intern!(py, "context"), context)?;
    let mut is_retry = false;
    interrupts::retry(py, || {
        if std::mem::replace(&mut is_retry, true) && is_scheduled(event_loop, future, function)? {
            return Ok(());
        }
        event_loop.call_method(intern!(py, "call_soon"), (function, future), Some(&keywords)).map(drop)
    })
}

/// Whether an interrupted `call_soon(function, future)` has taken effect. Only the private queue of asyncio's own loops
/// shows that. uvloop has no such attribute, but its `call_soon` is native code, in which no signal handler runs.
#[cold]
fn is_scheduled(
    event_loop: &Bound<'_, PyAny>,
    future: &Bound<'_, PyAny>,
    function: &Bound<'_, PyAny>,
) -> PyResult<bool> {
    let Some(ready) = event_loop.getattr_opt("_ready")? else { return Ok(false) };
    // Other threads may append to the queue, so iterate over a copy.
    for handle in event_loop.py().get_type::<PyList>().call1((ready,))?.try_iter()? {
        let handle = handle?;
        if handle.getattr("_callback")?.is(function) && handle.getattr("_args")?.contains(future)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reports an error of `set_result` or `set_exception`, except for InvalidStateError: that means only that the caller
/// has cancelled the future. Checking for cancellation first would cost one more Python call.
fn report_set_error(py: Python<'_>, future: &Bound<'_, PyAny>, set: PyResult<()>) {
    if let Err(error) = set
        && !error.is_instance_of::<InvalidStateError>(py)
    {
        interrupts::report(py, error, Some(future));
    }
}
