//! `CallQueue`: passes the calls of other threads to an event loop.

use parking_lot::Mutex;
use pyo3::PyTraverseError;
use pyo3::prelude::*;

use super::descriptor::Descriptor;

/// A queue from any thread to an event loop, which watches its descriptor. Used by `aioraft.sync`.
///
/// Its methods keep the GIL, and no signal handler can run in the middle of them.
#[pyclass(frozen, module = "aioraft._core")]
pub struct CallQueue {
    calls: Mutex<Vec<Py<PyAny>>>,
    descriptor: Descriptor,
}

#[pymethods]
impl CallQueue {
    #[new]
    fn new() -> PyResult<Self> {
        Ok(Self { calls: Mutex::default(), descriptor: Descriptor::new()? })
    }

    /// Return the descriptor, which is readable from `put` until `take`.
    fn fileno(&self) -> i32 {
        self.descriptor.fd()
    }

    /// Add a call.
    fn put(&self, call: Py<PyAny>) {
        let mut calls = self.calls.lock();
        calls.push(call);
        if calls.len() == 1 {
            self.descriptor.set();
        }
    }

    /// Remove and return all calls, in the order in which they were added.
    fn take(&self) -> Vec<Py<PyAny>> {
        let mut calls = self.calls.lock();
        self.descriptor.clear();
        std::mem::take(&mut *calls)
    }

    fn __traverse__(&self, visit: pyo3::PyVisit<'_>) -> Result<(), PyTraverseError> {
        // The lock is free: a thread holds it only while it holds the GIL, and the garbage collector has the GIL now.
        self.calls.try_lock().map_or(Ok(()), |calls| calls.iter().try_for_each(|call| visit.call(call)))
    }

    fn __clear__(&self) {
        let calls = self.take();
        drop(calls);
    }
}
