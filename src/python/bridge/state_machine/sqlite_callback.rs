//! `RecordingCallback`: keeps the exceptions of a callback, which `sqlite3` discards (rule E17).
//!
//! This cannot be written in Python. A signal that arrives while SQLite runs is handled at the first instruction of the
//! next Python function, before any `try` in it.

use pyo3::prelude::*;
use pyo3::types::{PyList, PyTuple};
use pyo3::{PyTraverseError, PyVisit};

use crate::exit::PythonCall;

/// Calls `function`. An exception is appended to the list `raised`, and then raised as usual. Private.
#[pyclass(frozen, module = "aioraft._core")]
pub struct RecordingCallback {
    function: Py<PyAny>,
    raised: Py<PyList>,
}

#[pymethods]
impl RecordingCallback {
    #[new]
    #[pyo3(signature = (function: "object", raised: "list[BaseException]"))]
    fn new(function: Py<PyAny>, raised: Py<PyList>) -> Self {
        Self { function, raised }
    }

    #[pyo3(signature = (*arguments: "object"))]
    fn __call__(&self, arguments: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        // The guard makes the interpreter's exit wait for this call, which could otherwise abort the process.
        let py = arguments.py();
        let _call = PythonCall::begin();
        let returned = self.function.call1(py, arguments);
        if let Err(error) = &returned {
            self.raised.bind(py).append(error.value(py))?;
        }
        returned
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.function)?;
        visit.call(&self.raised)
    }
}
