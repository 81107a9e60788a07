//! The shortcut for `Dict.put`.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};

use super::apply_while;
use crate::bridge::arguments::{is_written_with, Put};
use crate::bridge::payload::to_bytes;
use crate::bridge::rows::key::Key;
use crate::bridge::rows::memory::check_room;
use crate::bridge::rows::packed::Packed;
use crate::bridge::rows::Rows;

/// The rows of a `Dict`: `_items`, `_ends` and `_end_dates`.
type Tables<'py> = (Bound<'py, Rows>, Bound<'py, Rows>, Bound<'py, Rows>);

/// A put that was applied: its key, the stored value, and the value before if there was one.
type Stored<'py> = (Bound<'py, PyAny>, Bound<'py, PyBytes>, Option<Bound<'py, PyBytes>>);

/// Applies the puts with the header `head` that only store a row: they have no `ttl`, their key has no expiry, and their
/// value has the shape of the one that it replaces. Values are stored after `prefix`. Private.
#[pyclass(frozen, module = "aioraft._core")]
pub struct PutShortcut {
    head: Vec<u8>,
    prefix: Vec<u8>,
}

#[pymethods]
impl PutShortcut {
    #[new]
    #[pyo3(signature = (head: "bytes", prefix: "bytes"))]
    fn new(head: &[u8], prefix: &[u8]) -> Self {
        Self { head: head.to_vec(), prefix: prefix.to_vec() }
    }

    /// Apply such entries from `start` on, up to the replicated time `due`. Return how many; and if `describes`, the key
    /// of each with its value and the value before.
    #[pyo3(signature = (entries: "list[Entry]", start, due, tables, describes))]
    fn apply_entries<'py>(
        &self,
        entries: &Bound<'py, PyList>,
        start: usize,
        due: f64,
        tables: Tables<'py>,
        describes: bool,
    ) -> PyResult<(usize, Vec<Stored<'py>>)> {
        let mut described = Vec::new();
        let count = apply_while(entries, start, due, &self.head, |_, arguments| {
            let Some((key, value)) = self.row_for(arguments, &tables)? else { return Ok(false) };
            if describes {
                described.push(describe(&tables.0, &key, &value)?);
            }
            tables.0.get().0.lock().keyed_mut()?.set(&key, &value);
            Ok(true)
        })?;
        Ok((count, described))
    }

    /// Return the key and the value that a step of a transaction stores; None if it is not such a put.
    #[pyo3(signature = (step: "bytes", tables))]
    fn row_of_step<'py>(
        &self,
        step: &[u8],
        tables: Tables<'py>,
    ) -> PyResult<Option<(Bound<'py, PyAny>, Bound<'py, PyBytes>)>> {
        let Some(arguments) = step.strip_prefix(&self.head[..]) else { return Ok(None) };
        let Some((key, value)) = self.row_for(arguments, &tables)? else { return Ok(None) };
        Ok(Some((key.to_python(tables.0.py())?, to_bytes(tables.0.py(), &value)?)))
    }
}

impl PutShortcut {
    /// The row that a put stores; `None` if the put does more than that.
    fn row_for(&self, arguments: &[u8], (items, ends, end_dates): &Tables<'_>) -> PyResult<Option<(Key, Packed)>> {
        let Some(put) = Put::read(arguments) else { return Ok(None) };
        // Without room, the ordinary way raises the MemoryError, for the right entry.
        if check_room(arguments.len()).is_err() {
            return Ok(None);
        }
        let key = Key::of_stored(put.key.as_bytes().into());
        for expiries in [ends, end_dates] {
            if expiries.get().0.lock().keyed()?.place(&key).is_some() {
                return Ok(None);
            }
        }
        // A value of another shape may have fields that this one must keep (rule E7).
        let has_other_shape = |stored: &[u8]| !is_written_with(stored, &self.prefix);
        if items.get().0.lock().keyed()?.get(&key).is_some_and(has_other_shape) {
            return Ok(None);
        }
        let value = match &self.prefix[..] {
            [] => put.value.into(),
            prefix => [prefix, put.value].concat()[..].into(),
        };
        Ok(Some((key, value)))
    }
}

fn describe<'py>(items: &Bound<'py, Rows>, key: &Key, value: &[u8]) -> PyResult<Stored<'py>> {
    let py = items.py();
    let before = items.get().0.lock().keyed()?.get(key).map(|before| to_bytes(py, before)).transpose()?;
    Ok((key.to_python(py)?, to_bytes(py, value)?, before))
}
