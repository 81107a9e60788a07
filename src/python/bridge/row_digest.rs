//! `RowDigest`: the digest of the rows of an `aioraft.objects.Table`, by which nodes compare their copies. It
//! sees every change, so it also counts the table's size.

use crc32fast::Hasher;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};

/// The digest of a `Table`'s rows: two numbers, which `Table._digest` explains. Each change of a row updates them.
/// Private.
#[pyclass(module = "aioraft._core")]
#[derive(Clone, Default)]
pub struct RowDigest {
    sum: i128,
    weighted_sum: i128,
    rows: i64,
    /// Bytes of the keys, as text, and of the encoded values.
    bytes: i64,
}

#[pymethods]
impl RowDigest {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    /// Update the numbers for a row that had the value `before` and now has `after`. None: there is no such row.
    #[pyo3(signature = (key, before, after))]
    fn change(
        &mut self,
        key: &Bound<'_, PyAny>,
        before: Option<&Bound<'_, PyBytes>>,
        after: Option<&Bound<'_, PyBytes>>,
    ) -> PyResult<()> {
        let (number, key_bytes) = row_number(key)?;
        let change = i128::from(checksum(number, after)) - i128::from(checksum(number, before));
        self.sum += change;
        self.weighted_sum += i128::from(number) * change;
        let bytes = |value: Option<&Bound<'_, PyBytes>>| value.map_or(0, |it| key_bytes + it.as_bytes().len()) as i64;
        self.rows += i64::from(after.is_some()) - i64::from(before.is_some());
        self.bytes += bytes(after) - bytes(before);
        Ok(())
    }

    /// Update the numbers for rows that were added.
    #[pyo3(signature = (keys: "list[Any]", values: "list[bytes]"))]
    fn add(&mut self, keys: &Bound<'_, PyList>, values: &Bound<'_, PyList>) -> PyResult<()> {
        keys.iter().zip(values).try_for_each(|(key, value)| self.change(&key, None, Some(value.cast()?)))
    }

    /// Return the sum of the rows' checksums, and the sum of each checksum times its row's number.
    fn numbers(&self) -> (i128, i128) {
        (self.sum, self.weighted_sum)
    }

    /// Return the number of rows, and the bytes of their keys and encoded values.
    fn size(&self) -> (i64, i64) {
        (self.rows, self.bytes)
    }

    #[pyo3(signature = (_memo: "dict[int, Any]"))]
    fn __deepcopy__(&self, _memo: &Bound<'_, PyDict>) -> Self {
        self.clone()
    }
}

/// A row's number: a hash of its key, which nearly always differs between two rows. Python's `_row_number` computes the
/// same hash. Also returns the bytes of the key's text.
fn row_number(key: &Bound<'_, PyAny>) -> PyResult<(u32, usize)> {
    let (text, hash) = (key.str()?, |bytes: &[u8]| (crc32fast::hash(bytes), bytes.len()));
    if let Ok(text) = text.to_str() {
        return Ok(hash(text.as_bytes()));
    }
    let bytes = text.call_method1("encode", ("utf-8", "surrogatepass"))?;
    Ok(hash(bytes.cast::<PyBytes>()?.as_bytes()))
}

/// The checksum of a row. Without a value it is the row's number.
fn checksum(number: u32, value: Option<&Bound<'_, PyBytes>>) -> u32 {
    let mut hasher = Hasher::new_with_initial(number);
    hasher.update(value.map_or(&[], |value| value.as_bytes()));
    hasher.finalize()
}
