//! `RowParts`: a snapshot of a table.

use pyo3::prelude::*;

use super::key::Key;
use super::memory::discard;
use super::packed::Packed;
use super::{Part, to_bytes};

/// Reading this many rows takes well under a millisecond.
const PART_ROWS_MAX: usize = 1000;

/// A part ends with the row that reaches this size. Copying more would delay the event loop, and a node at its limit has
/// no memory for many large values.
const PART_BYTES: usize = 128 << 10;

/// The rows that a table had at one moment. It may be read in any thread. Private.
#[pyclass(module = "aioraft._core")]
pub struct RowParts {
    pub(super) rows: Box<dyn Iterator<Item = (Key, Packed)> + Send + Sync>,
    pub(super) rows_left: usize,
}

#[pymethods]
impl RowParts {
    /// Return the next keys and their values, or None at the end.
    fn read<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Part<'py>>> {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        let mut bytes = 0;
        while keys.len() < PART_ROWS_MAX && bytes < PART_BYTES {
            let Some((key, value)) = self.rows.next() else { break };
            bytes += key.size_bytes() + value.len();
            keys.push(key.to_python(py)?);
            values.push(to_bytes(py, &value)?);
        }
        self.rows_left -= keys.len();
        Ok((!keys.is_empty()).then_some((keys, values)))
    }
}

impl Drop for RowParts {
    /// Frees the unread rows on another thread if they are many, so that the event loop does not stall.
    fn drop(&mut self) {
        discard(std::mem::replace(&mut self.rows, Box::new(std::iter::empty())), self.rows_left, 0);
    }
}
