//! asyncio futures of one event loop.
//!
//! A `PythonCall` guard makes the interpreter's exit wait while Rust calls Python code, which could otherwise abort the
//! process.

use pyo3::exceptions::asyncio::InvalidStateError;
use pyo3::prelude::*;
use pyo3::types::PyType;
use pyo3::IntoPyObjectExt as _;
use pyo3::PyTraverseError;

use super::task_future::{self, TaskFuture};
use crate::exit::PythonCall;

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
    any_resolved: Py<PyAny>,
    // Unbound functions of the future's class: a bound method for each future would cost an allocation.
    set_result: Py<PyAny>,
    set_exception: Py<PyAny>,
}

impl Futures {
    /// Looks up the functions with which this event loop's futures are created and resolved.
    pub fn new(event_loop: &Bound<'_, PyAny>) -> PyResult<Self> {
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
            any_resolved: any_resolved.unbind(),
        })
    }

    /// The event loop of the futures.
    pub fn event_loop<'py>(&self, py: Python<'py>) -> &Bound<'py, PyAny> {
        self.event_loop.bind(py)
    }

    /// An asyncio future whose result is None, always the same one.
    pub fn any_resolved(&self, py: Python<'_>) -> Py<PyAny> {
        self.any_resolved.clone_ref(py)
    }

    /// Whether a caller on the loop's thread may use these futures: no other loop runs there.
    pub fn is_loop_current(&self, py: Python<'_>) -> PyResult<bool> {
        // A thread runs only one loop at a time. So if this loop runs, no other one does.
        if task_future::is_resumed_on(&self.event_loop) {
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
                self.set_result.bind(py).call1((future, value))
            } else {
                future.call_method1("end", (value, py.None()))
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

    /// Fails `future`, unless its caller has cancelled it.
    pub fn fail<'py>(&self, py: Python<'py>, future: &Bound<'py, PyAny>, error: PyErr) {
        let _call = PythonCall::begin();
        let error = error.into_value(py);
        let set = if self.is_asyncio_future(future) {
            self.set_exception.bind(py).call1((future, error))
        } else {
            future.call_method1("end", (py.None(), error))
        };
        report_set_error(py, future, set);
    }

    fn is_asyncio_future(&self, future: &Bound<'_, PyAny>) -> bool {
        future.get_type().is(&self.class)
    }

    /// Whether `future` is resolved or cancelled. A future whose `done()` raises counts as done.
    pub fn is_done(py: Python<'_>, future: &Py<PyAny>) -> bool {
        future.call_method0(py, "done").and_then(|done| done.is_truthy(py)).unwrap_or(true)
    }

    /// For the garbage collector.
    pub fn traverse(&self, visit: pyo3::PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)?;
        visit.call(&self.is_running)?;
        visit.call(&self.running_loop)?;
        visit.call(&self.any_resolved)?;
        visit.call(&self.create)
    }
}

/// Reports an error of `set_result` or `set_exception`, except for InvalidStateError: that means only that the caller
/// has cancelled the future. Checking for cancellation first would cost one more Python call.
fn report_set_error(py: Python<'_>, future: &Bound<'_, PyAny>, set: PyResult<Bound<'_, PyAny>>) {
    if let Err(error) = set {
        if !error.is_instance_of::<InvalidStateError>(py) {
            error.write_unraisable(py, Some(future));
        }
    }
}
