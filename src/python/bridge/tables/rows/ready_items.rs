//! `ReadyItems`: the items of a `Queue` that can be taken.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use pyo3::exceptions::PyIndexError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use super::memory::discard;

/// The numbers of a queue's items, by descending priority and then ascending. Private.
#[pyclass(module = "aioraft._core")]
#[derive(Default)]
pub struct ReadyItems(BTreeSet<(Reverse<i128>, u64)>);

#[pymethods]
impl ReadyItems {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    /// Add an item.
    fn add(&mut self, number: u64, priority: i128) {
        self.0.insert((Reverse(priority), number));
    }

    /// Remove an item, if it is there.
    fn discard(&mut self, number: u64, priority: i128) {
        self.0.remove(&(Reverse(priority), number));
    }

    /// Remove the first item, and return its number. Raises IndexError if there is none.
    fn pop(&mut self) -> PyResult<u64> {
        self.0.pop_first().map(|(_, number)| number).ok_or_else(|| PyIndexError::new_err("no item is ready"))
    }

    /// Return the number and the priority of the item at this position, or None.
    fn nth(&self, position: usize) -> Option<(u64, i128)> {
        self.0.iter().nth(position).map(|(Reverse(priority), number)| (*number, *priority))
    }

    fn __len__(&self) -> usize {
        self.0.len()
    }

    #[pyo3(signature = (_memo: "dict[int, Any]"))]
    fn __deepcopy__(&self, _memo: &Bound<'_, PyDict>) -> Self {
        Self(self.0.clone())
    }
}

impl Drop for ReadyItems {
    /// Frees the items on another thread if they are many, so that the event loop does not stall.
    fn drop(&mut self) {
        let count = self.0.len();
        discard(std::mem::take(&mut self.0), count, 0);
    }
}
