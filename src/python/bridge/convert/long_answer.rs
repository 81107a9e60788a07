//! `LongAnswer`: an answer for a client that Python writes in parts, and that reaches the socket without a copy.

use pyo3::exceptions::PyMemoryError;
use pyo3::prelude::*;

/// An encoded answer. Sending it leaves it empty. Its methods raise MemoryError. Private.
#[pyclass(module = "aioraft._core")]
pub struct LongAnswer(pub(crate) Vec<u8>);

#[pymethods]
impl LongAnswer {
    #[new]
    fn new(expected_bytes: usize) -> PyResult<Self> {
        let mut answer = Self(Vec::new());
        answer.make_room(expected_bytes)?;
        Ok(answer)
    }

    fn __len__(&self) -> usize {
        self.0.len()
    }

    /// Add bytes at the end.
    #[pyo3(signature = (data: "bytes"))]
    fn append(&mut self, data: &[u8]) -> PyResult<()> {
        self.make_room(data.len())?;
        self.0.extend_from_slice(data);
        Ok(())
    }

    /// Add bytes at the beginning.
    #[pyo3(signature = (data: "bytes"))]
    fn prepend(&mut self, data: &[u8]) -> PyResult<()> {
        self.append(data)?;
        self.0.rotate_right(data.len());
        Ok(())
    }
}

impl LongAnswer {
    /// By itself, a `Vec` would double, and abort the process if that fails.
    fn make_room(&mut self, bytes: usize) -> PyResult<()> {
        if self.0.capacity() - self.0.len() >= bytes {
            return Ok(());
        }
        self.0.try_reserve_exact(bytes + self.0.len() / 8).map_err(|_| {
            PyMemoryError::new_err("the node has too little memory for this result: read less data per call")
        })
    }
}
