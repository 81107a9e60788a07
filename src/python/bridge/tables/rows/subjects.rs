//! The tables by which a `Topic` finds the messages of a subject. `python/aioraft/objects/_topics/_topic.py` describes
//! them. A full topic drops a message for each new one, on every node.
//!
//! `items` has each message under its position, as `((subject, context, time), value)`. A *pattern* is a subject
//! followed by a zero byte. `by_subject` has a key for each message: its pattern and its position. `dropped` has the
//! position of the last dropped message of each pattern, the oldest first.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::Rows;
use super::key::Key;

/// In MessagePack: a pair that begins with a triple.
const ROW_START: [u8; 2] = [0x92, 0x93];
/// In MessagePack, this plus its length begins a text of under 32 bytes, such as a position.
const SHORT_TEXT: u8 = 0xA0;

/// Take the oldest of a topic's `items` out of `by_subject`, and make it the newest row of `dropped`. Return its
/// position. Private.
#[pyfunction]
pub fn drop_from_subjects<'py>(
    py: Python<'py>,
    items: &Rows,
    by_subject: &Rows,
    dropped: &Rows,
) -> PyResult<Bound<'py, PyAny>> {
    let oldest = items.0.lock().keyed()?.rows_from(0).next().map(|row| (row.to_key(), pattern_in(row.value())));
    let Some((position, Some(pattern))) = oldest else {
        return Err(PyValueError::new_err("the first row of a Topic is no message"));
    };
    let digits = &position.packed()[..];
    by_subject.0.lock().keyed_mut()?.remove(&pattern.followed_by(digits));
    let value = [&[SHORT_TEXT | digits.len() as u8], digits].concat();
    dropped.0.lock().keyed_mut().map(|dropped| {
        dropped.remove(&pattern);
        dropped.set(&pattern, &value[..].into());
    })?;
    position.to_python(py)
}

/// The pattern of an encoded message; `None` if the row is no message. 0xD9 and 0xDA begin a text with a length of one
/// and two bytes.
fn pattern_in(row: &[u8]) -> Option<Key> {
    let (length, text) = match row.strip_prefix(&ROW_START)? {
        [short @ SHORT_TEXT..=0xBF, text @ ..] => (u16::from(short - SHORT_TEXT), text),
        [0xD9, length, text @ ..] => (u16::from(*length), text),
        [0xDA, high, low, text @ ..] => (u16::from_be_bytes([*high, *low]), text),
        _ => return None,
    };
    Some(Key::of_stored(text.get(..usize::from(length))?.into()).followed_by(b"\0"))
}
