//! `Key`: a Python `str` or `int`, as bytes that sort as Python does.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyString};

use super::digest::{RowNumber, with_digits};
use super::packed::Packed;
use crate::interrupts;

// The first byte of a number, by its range. No UTF-8 begins with one of these.
const BELOW_I64: u8 = 0xFD;
const WITHIN_I64: u8 = 0xFE;
const ABOVE_I64: u8 = 0xFF;

/// Text is UTF-8, which may include surrogates. A number that fits is an `i64` in big-endian order, with its sign bit
/// inverted. Other numbers are their count of digits, and these digits. Those below `i64`, which no snapshot can hold,
/// sort by their magnitude.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(Packed);

impl Key {
    /// The key that `object` finds in a dict of strings and whole numbers: 1.0 finds 1. `None` if it can find none.
    pub fn of(object: &Bound<'_, PyAny>) -> PyResult<Option<Self>> {
        if let Ok(text) = object.cast::<PyString>() {
            return Self::of_text(text).map(Some);
        }
        if let Ok(number) = object.cast_exact::<PyInt>() {
            return Self::of_int(number).map(Some);
        }
        // An unhashable object raises TypeError, as it would in a dict.
        object.hash()?;
        match object.py().get_type::<PyInt>().call1((object,)) {
            Ok(number) if object.eq(&number)? => Self::of_int(number.cast()?).map(Some),
            Err(error) if interrupts::stops_event_loop(object.py(), &error) => Err(error),
            _ => Ok(None),
        }
    }

    pub fn of_text(text: &Bound<'_, PyString>) -> PyResult<Self> {
        if let Ok(text) = text.to_str() {
            return Ok(Self(text.as_bytes().into()));
        }
        // The text has a lone surrogate, which strict UTF-8 cannot encode.
        let bytes = text.call_method1("encode", ("utf-8", "surrogatepass"))?;
        Ok(Self(bytes.cast::<PyBytes>()?.as_bytes().into()))
    }

    fn of_int(number: &Bound<'_, PyInt>) -> PyResult<Self> {
        if let Ok(number) = number.extract() {
            return Ok(Self::of_i64(number));
        }
        // The count of digits comes first, so that a longer number sorts after a shorter one.
        let digits = number.str()?;
        let digits = digits.to_str()?;
        let range = if digits.starts_with('-') { BELOW_I64 } else { ABOVE_I64 };
        Ok(Self([&[range][..], &(digits.len() as u32).to_be_bytes(), digits.as_bytes()].concat()[..].into()))
    }

    pub fn of_i64(number: i64) -> Self {
        let mut bytes = [WITHIN_I64; 9];
        bytes[1..].copy_from_slice(&(number ^ i64::MIN).to_be_bytes());
        Self(bytes[..].into())
    }

    /// Reverses [`Self::packed`].
    pub fn of_stored(packed: Packed) -> Self {
        Self(packed)
    }

    #[inline]
    pub fn packed(&self) -> &Packed {
        &self.0
    }

    pub fn as_i64(&self) -> Option<i64> {
        let [WITHIN_I64, bytes @ ..] = &self.0[..] else { return None };
        Some(i64::from_be_bytes(bytes.try_into().ok()?) ^ i64::MIN)
    }

    /// The decimal text of a number that does not fit an `i64`; `None` for any other key.
    fn long_digits(&self) -> Option<&[u8]> {
        let [BELOW_I64 | ABOVE_I64, _, _, _, _, digits @ ..] = &self.0[..] else { return None };
        Some(digits)
    }

    pub fn to_python<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        if let Some(number) = self.as_i64() {
            return Ok(PyInt::new(py, number).into_any());
        }
        if let Some(digits) = self.long_digits() {
            return py.get_type::<PyInt>().call1((PyString::from_bytes(py, digits)?,));
        }
        let with_surrogates = |_| super::to_bytes(py, &self.0)?.call_method1("decode", ("utf-8", "surrogatepass"));
        PyString::from_bytes(py, &self.0).map(Bound::into_any).or_else(with_surrogates)
    }

    /// The lowest key.
    pub fn empty() -> Self {
        Self(Packed::EMPTY)
    }

    pub fn followed_by(&self, bytes: &[u8]) -> Self {
        Self([&self.0[..], bytes].concat()[..].into())
    }

    /// A bound just above the keys that begin with this text. Numbers begin with the empty text.
    pub fn end_of_prefix(&self) -> Self {
        self.followed_by(&[u8::MAX; 2])
    }

    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }

    /// The CRC of this key as text, which stands for its row in the table's digest, and the length of that text.
    pub fn row_number(&self) -> (RowNumber, usize) {
        let hash = |text: &[u8]| (crc32fast::hash(text), text.len());
        match self.as_i64() {
            Some(number) => with_digits(number, hash),
            None => hash(self.long_digits().unwrap_or(&self.0)),
        }
    }
}
