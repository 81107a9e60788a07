//! `Rows`: the keys and encoded values of an `aioraft.objects.Table`.
//!
//! Python's containers stall the event loop in proportion to their size: when they grow, when they are copied or freed,
//! and when the garbage collector visits them. These rows do not.
//!
//! Rows are `Keyed`, in the order of their insertion, or `Listed`, under consecutive positions. A keyed row's
//! `number()` is its *place*: how many rows were added before it. The digest uses another number, the CRC of the row's
//! key.

mod blocks;
mod digest;
mod key;
mod keyed;
mod listed;
mod memory;
mod packed;
mod page;
mod pages;
mod parts;
mod ready_items;
mod subjects;

use parking_lot::Mutex;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString};

use self::key::Key;
use self::keyed::Keyed;
use self::listed::Listed;
use self::memory::{check_memory, discard};
use self::page::Row;
pub use self::parts::RowParts;
pub use self::ready_items::ReadyItems;
pub use self::subjects::drop_from_subjects;
use crate::bridge::convert::payload::to_bytes;

/// Keys, and the value of each.
type Part<'py> = (Vec<Bound<'py, PyAny>>, Vec<Bound<'py, PyBytes>>);

#[derive(Clone)]
enum Store {
    Keyed(Keyed),
    Listed(Listed),
}

/// The rows of a `Table`. With `is_list`, their keys are consecutive numbers. Private.
// Other threads may read while a command writes. PyO3's own borrow check would then make the command raise on this
// replica alone. Converting a key can run Python code, so that happens outside of the lock.
#[pyclass(frozen, module = "aioraft._core")]
pub struct Rows(Mutex<Store>);

#[pymethods]
impl Rows {
    #[new]
    #[pyo3(signature = (*, is_list = false))]
    fn new(is_list: bool) -> Self {
        Self(Mutex::new(if is_list { Store::Listed(Listed::default()) } else { Store::Keyed(Keyed::default()) }))
    }

    /// Return empty rows of the same kind.
    fn emptied(&self) -> Self {
        Self(Mutex::new(self.0.lock().emptied()))
    }

    /// Remove all rows, and free their memory before returning.
    fn free(&self) {
        let mut store = self.0.lock();
        *store = store.emptied();
    }

    fn __len__(&self) -> usize {
        self.size().0
    }

    /// Return whether the key has a value.
    fn has(&self, key: &Bound<'_, PyAny>) -> PyResult<bool> {
        Ok(Key::of(key)?.is_some_and(|key| match &*self.0.lock() {
            Store::Keyed(keyed) => keyed.place(&key).is_some(),
            Store::Listed(listed) => key.as_i64().is_some_and(|position| listed.positions.contains(&position)),
        }))
    }

    /// Return the value, or None.
    fn get<'py>(&self, key: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let wanted = Key::of(key)?;
        let store = self.0.lock();
        let value = wanted.and_then(|key| match &*store {
            Store::Keyed(keyed) => keyed.get(&key),
            Store::Listed(listed) => listed.get(key.as_i64()?),
        });
        value.map(|value| to_bytes(key.py(), value)).transpose()
    }

    /// Store a value; return whether the key is new.
    fn put(&self, key: &Bound<'_, PyAny>, value: &Bound<'_, PyBytes>) -> PyResult<bool> {
        let key = to_key(key)?;
        let value = value.as_bytes();
        check_memory(key.size_bytes() + value.len())?;
        match &mut *self.0.lock() {
            Store::Keyed(keyed) => Ok(keyed.set(&key, &value.into())),
            Store::Listed(listed) => key.as_i64().and_then(|position| listed.set(position, value)).ok_or_else(gap),
        }
    }

    /// Remove a row; return whether it was there.
    fn remove(&self, key: &Bound<'_, PyAny>) -> PyResult<bool> {
        let Some(key) = Key::of(key)? else { return Ok(false) };
        match &mut *self.0.lock() {
            Store::Keyed(keyed) => Ok(keyed.remove(&key)),
            Store::Listed(listed) => match key.as_i64().filter(|position| listed.positions.contains(position)) {
                // No other key may change here, so only a row at an end can be removed. `cut` removes the others.
                Some(inner) if listed.positions.start < inner && inner < listed.positions.end - 1 => Err(gap()),
                Some(outer) => Ok(listed.remove(outer, outer == listed.positions.start).is_some()),
                None => Ok(false),
            },
        }
    }

    /// Store a part of a snapshot.
    #[pyo3(signature = (keys: "list[Any]", values: "list[bytes]"))]
    fn extend(&self, keys: &Bound<'_, PyList>, values: &Bound<'_, PyList>) -> PyResult<()> {
        if keys.len() != values.len() {
            return Err(PyValueError::new_err("the snapshot of a Table does not have one value for each key"));
        }
        let mut rows: Vec<_> = keys.iter().zip(values).collect();
        let positions = match &*self.0.lock() {
            Store::Keyed(_) => None,
            Store::Listed(listed) => Some(listed.positions.clone()),
        };
        if let Some(positions) = positions {
            // Earlier releases write a list's rows in the order in which it has grown at its two ends, and a migration
            // returns them in any order. Each row must be next to those before it.
            let origin = if positions.is_empty() { i64::MIN } else { positions.start };
            rows.sort_by_cached_key(|(key, _)| key.extract::<i64>().ok().map(|position| position.abs_diff(origin)));
        }
        rows.iter().try_for_each(|(key, value)| self.put(key, value.cast()?).map(drop))?;
        if let Store::Listed(listed) = &mut *self.0.lock() {
            listed.digest_ends();
        }
        Ok(())
    }

    /// Return up to `limit` keys in the table's order, and the cursor for the next ones. The first cursor is 0.
    fn page<'py>(&self, py: Python<'py>, cursor: i64, limit: usize) -> PyResult<(Vec<Bound<'py, PyAny>>, i64)> {
        let mut keys = Vec::new();
        let mut next = cursor;
        match &*self.0.lock() {
            Store::Keyed(keyed) => {
                for row in keyed.rows_from(cursor).take(limit) {
                    keys.push(row.to_key());
                    next = row.number() + 1;
                }
            }
            Store::Listed(listed) => {
                for position in listed.positions.clone().skip(cursor as usize).take(limit) {
                    keys.push(Key::of_i64(position));
                    next += 1;
                }
            }
        }
        Ok((to_python(py, keys)?, next))
    }

    /// Return the present rows, which later changes do not affect.
    fn snapshot(&self) -> RowParts {
        let store = self.0.lock();
        RowParts {
            rows: match &*store {
                Store::Keyed(keyed) => Box::new(keyed.snapshot()),
                Store::Listed(listed) => Box::new(listed.blocks.snapshot().map(|(at, it)| (Key::of_i64(at), it.value))),
            },
            rows_left: store.size().0,
        }
    }

    /// Return the sum of the rows' checksums, and the sum of each checksum times its row's number.
    fn digest(&self) -> (i128, i128) {
        let digest = match &mut *self.0.lock() {
            Store::Keyed(keyed) => keyed.summary.digest,
            Store::Listed(listed) => listed.digest(),
        };
        (digest.sum, digest.weighted_sum)
    }

    /// Return the number of rows, and the bytes of their keys and encoded values.
    fn size(&self) -> (usize, usize) {
        self.0.lock().size()
    }

    #[pyo3(signature = (_memo: "dict[int, Any]"))]
    fn __deepcopy__(&self, _memo: &Bound<'_, PyDict>) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }

    // Not for lists

    /// Return the `count` keys that were added last, the newest first.
    fn newest<'py>(&self, py: Python<'py>, count: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let keys = self.0.lock().keyed()?.rows_from(0).rev().take(count).map(Row::to_key).collect();
        to_python(py, keys)
    }

    /// Return the first `limit` keys after `after` and before `end` that begin with `prefix`, in ascending order, or with
    /// `reverse` in descending order. Numbers follow all text, and have the empty prefix.
    #[pyo3(signature = (prefix, after: "str | int | None", limit, end: "str | int | None" = None, reverse: "bool" = false))]
    fn sorted_keys<'py>(
        &self,
        prefix: &Bound<'py, PyString>,
        after: Option<&Bound<'py, PyAny>>,
        limit: usize,
        end: Option<&Bound<'py, PyAny>>,
        reverse: bool,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let py = prefix.py();
        let prefix = Key::of_text(prefix)?;
        let after = after.map(to_key).transpose()?;
        let end = end.map(to_key).transpose()?;
        let store = self.0.lock();
        let keys = if reverse {
            store.keyed()?.sorted(prefix, end, after).rev().take(limit).map(Row::to_key).collect()
        } else {
            store.keyed()?.sorted(prefix, after, end).take(limit).map(Row::to_key).collect()
        };
        drop(store);
        to_python(py, keys)
    }

    /// Return how many keys begin with `prefix`.
    fn count(&self, prefix: &Bound<'_, PyString>) -> PyResult<usize> {
        let prefix = Key::of_text(prefix)?;
        Ok(self.0.lock().keyed()?.count(&prefix))
    }

    /// Return the number by which this row is sorted in the table's order, or None.
    fn place(&self, key: &Bound<'_, PyAny>) -> PyResult<Option<i64>> {
        let Some(key) = Key::of(key)? else { return Ok(None) };
        Ok(self.0.lock().keyed()?.place(&key))
    }

    /// Return the rows whose keys begin with `prefix`, in the table's order. Later changes do not affect them.
    fn under(&self, prefix: &Bound<'_, PyString>) -> PyResult<RowParts> {
        let prefix = Key::of_text(prefix)?;
        if prefix.size_bytes() == 0 {
            return Ok(self.snapshot());
        }
        let rows = self.0.lock().keyed()?.under(prefix);
        Ok(RowParts { rows_left: rows.len(), rows: Box::new(rows) })
    }

    /// From now on, keep the rows sorted by their values too, which are times.
    fn index_times(&self) {
        if let Store::Keyed(keyed) = &mut *self.0.lock() {
            keyed.index_times();
        }
    }

    /// Return the earliest time, or None.
    fn first_time(&self) -> PyResult<Option<f64>> {
        Ok(self.0.lock().keyed()?.times().next().map(|(time, _)| time))
    }

    /// Return the last of the `count` earliest times that is not after `until`, or None.
    fn last_time(&self, until: f64, count: usize) -> PyResult<Option<f64>> {
        let store = self.0.lock();
        let times = store.keyed()?.times().map(|(time, _)| time);
        Ok(times.take(count).take_while(|time| *time <= until).last())
    }

    /// Return the lowest key with the earliest time, or None if that is after `now`.
    fn first_due<'py>(&self, py: Python<'py>, now: f64) -> PyResult<Option<Bound<'py, PyAny>>> {
        let first = self.0.lock().keyed()?.times().next().map(|(time, row)| (time, row.to_key()));
        first.filter(|(time, _)| *time <= now).map(|(_, key)| key.to_python(py)).transpose()
    }

    // Only for lists

    /// Add a row. To open a gap, the keys up to `position` decrease by one, or those from there on increase.
    #[pyo3(signature = (position, value, *, moves_earlier))]
    fn insert(&self, position: i64, value: &Bound<'_, PyBytes>, moves_earlier: bool) -> PyResult<()> {
        check_memory(value.as_bytes().len())?;
        self.0.lock().listed()?.insert(position, value.as_bytes(), moves_earlier).ok_or_else(gap)
    }

    /// Remove a row. To close the gap, the earlier keys increase by one, or the later ones decrease.
    #[pyo3(signature = (position, *, moves_earlier))]
    fn cut(&self, position: i64, moves_earlier: bool) -> PyResult<()> {
        self.0.lock().listed()?.remove(position, moves_earlier).ok_or_else(gap)
    }

    /// Return the first key that has this value, or None.
    fn find(&self, value: &Bound<'_, PyBytes>) -> PyResult<Option<i64>> {
        Ok(self.0.lock().listed()?.find(value.as_bytes()))
    }
}

impl Store {
    fn size(&self) -> (usize, usize) {
        match self {
            Self::Keyed(keyed) => (keyed.summary.rows, keyed.summary.bytes),
            Self::Listed(listed) => (listed.len(), listed.bytes),
        }
    }

    fn emptied(&self) -> Self {
        match self {
            Self::Keyed(keyed) => Self::Keyed(keyed.emptied()),
            Self::Listed(_) => Self::Listed(Listed::default()),
        }
    }

    fn keyed(&self) -> PyResult<&Keyed> {
        let Self::Keyed(keyed) = self else { return Err(not_keyed()) };
        Ok(keyed)
    }

    fn keyed_mut(&mut self) -> PyResult<&mut Keyed> {
        let Self::Keyed(keyed) = self else { return Err(not_keyed()) };
        Ok(keyed)
    }

    fn listed(&mut self) -> PyResult<&mut Listed> {
        let Self::Listed(listed) = self else { return Err(PyTypeError::new_err("these rows are no List's")) };
        Ok(listed)
    }
}

impl Drop for Rows {
    /// Frees large rows on another thread, so that the event loop does not stall.
    fn drop(&mut self) {
        let store = self.0.get_mut();
        let (rows, bytes) = store.size();
        let empty = store.emptied();
        discard(std::mem::replace(store, empty), rows, bytes);
    }
}

fn to_python(py: Python<'_>, keys: Vec<Key>) -> PyResult<Vec<Bound<'_, PyAny>>> {
    keys.into_iter().map(|key| key.to_python(py)).collect()
}

fn to_key(key: &Bound<'_, PyAny>) -> PyResult<Key> {
    Key::of(key)?.ok_or_else(|| PyTypeError::new_err("a key of a Table is a str or an int"))
}

fn not_keyed() -> PyErr {
    PyTypeError::new_err("these are the rows of a List")
}

fn gap() -> PyErr {
    PyValueError::new_err("the positions of a List's items must be consecutive numbers")
}
