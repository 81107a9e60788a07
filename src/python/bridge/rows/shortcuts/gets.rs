//! The shortcut for a client's `Dict.get`.

use pyo3::prelude::*;

use crate::bridge::arguments::Get;

/// Return the object's name, the key and the type number, if a client's question is a `get` of a text. Private.
#[pyfunction]
#[pyo3(signature = (question: "bytes"))]
pub fn read_get(question: &[u8]) -> Option<(&str, &str, u64)> {
    Get::read(question).map(|get| (get.object, get.key, get.type_number))
}
