//! The common methods of all values that are not protobuf messages: comparison, `repr` and pickling by their fields.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyTuple};

use super::errors::ConsumedError;

/// The highest number of bytes of a field that `repr` shows.
const REPR_BYTES_MAX: usize = 50;

/// The length of a tuple's `repr`, in characters, after which it shows no more items.
const REPR_TUPLE_CHARS_MAX: usize = 200;

/// The `repr` of a field. Long values are truncated before they are converted.
pub fn shown<'py>(py: Python<'py>, value: impl IntoPyObjectExt<'py>) -> PyResult<String> {
    let value = value.into_bound_py_any(py)?;
    if let Some(prefix) = value.cast::<PyBytes>().ok().and_then(|bytes| bytes.as_bytes().get(..=REPR_BYTES_MAX)) {
        return Ok(format!("{}...", PyBytes::new(py, &prefix[..REPR_BYTES_MAX]).repr()?.to_string_lossy()));
    }
    let Ok(items) = value.cast::<PyTuple>() else { return Ok(value.repr()?.to_string_lossy().into_owned()) };
    let mut text = String::new();
    for item in items {
        if text.len() > REPR_TUPLE_CHARS_MAX {
            return Ok(format!("({text}...)"));
        }
        text += &format!("{}, ", shown(py, item)?);
    }
    let end = if items.len() == 1 { 1 } else { 2 };
    Ok(format!("({})", &text[..text.len().saturating_sub(end)]))
}

/// An object's fields by name, without those that are 0, empty or None.
pub struct Fields<'py>(Bound<'py, PyDict>);

impl<'py> Fields<'py> {
    /// No fields.
    pub fn new(py: Python<'py>) -> Self {
        Self(PyDict::new(py))
    }

    /// Adds a field.
    pub fn with(self, name: &str, value: impl IntoPyObjectExt<'py>) -> PyResult<Self> {
        let value = value.into_bound_py_any(self.0.py())?;
        if value.is_truthy()? {
            self.0.set_item(name, value)?;
        }
        Ok(self)
    }

    /// Whether the fields are equal.
    pub fn eq(&self, other: &Self) -> PyResult<bool> {
        self.0.eq(&other.0)
    }

    /// A hash that is equal for equal fields.
    pub fn hash(&self) -> PyResult<isize> {
        self.0.items().to_tuple().hash()
    }

    /// The value's `repr`: an expression that creates the value, unless a field was truncated.
    pub fn shown(&self, class: &str) -> PyResult<String> {
        let py = self.0.py();
        let fields = self.0.iter().map(|(name, value)| Ok(format!("{name}={}", shown(py, value)?)));
        Ok(format!("{class}({})", fields.collect::<PyResult<Vec<_>>>()?.join(", ")))
    }

    /// The result of `__getnewargs_ex__`.
    pub fn arguments(self) -> (Bound<'py, PyTuple>, Bound<'py, PyDict>) {
        (PyTuple::empty(self.0.py()), self.0)
    }
}

/// The fields, or `None` if reading them raised `ConsumedError`, as for a `Ready` that was passed to `advance`.
pub fn unless_consumed<'py>(py: Python<'py>, fields: PyResult<Fields<'py>>) -> PyResult<Option<Fields<'py>>> {
    match fields {
        Err(error) if error.is_instance_of::<ConsumedError>(py) => Ok(None),
        fields => fields.map(Some),
    }
}

/// Adds `__eq__`, `__repr__` and pickling to a class. Its Rust type must have a method `fields`, and its constructor
/// must take these fields by name.
macro_rules! value_class {
    ($class:ident { $($method:item)* }) => {
        #[pymethods]
        impl $class {
            $($method)*

            /// Whether all fields are equal.
            fn __eq__(slf: &Bound<'_, Self>, other: &Bound<'_, Self>) -> PyResult<bool> {
                let py = slf.py();
                let fields = |of: &Bound<'_, Self>| unless_consumed(py, of.try_borrow()?.fields(py));
                match (fields(slf)?, fields(other)?) {
                    (Some(ours), Some(theirs)) => ours.eq(&theirs),
                    _ => Ok(slf.is(other)),
                }
            }

            /// The fields that are not 0, empty or None. Long values are truncated.
            fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
                let fields = unless_consumed(py, self.fields(py))?;
                fields.map_or_else(|| Ok(concat!("<", stringify!($class), ", given back>").into()), |fields| fields.shown(stringify!($class)))
            }

            /// For pickle and copy.
            #[pyo3(signature = () -> "tuple[tuple[()], dict[str, Any]]")]
            fn __getnewargs_ex__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyDict>)> {
                Ok(self.fields(py)?.arguments())
            }
        }
    };
}

pub(super) use value_class;

/// Adds attributes and methods that delegate to those of raft-rs with the same names. The class must have the methods
/// `read` and `write`. The three blocks list writable attributes, read-only attributes, and methods without arguments
/// or results.
macro_rules! delegate {
    (
        $class:ident {
            $($(#[$doc:meta])* $field:ident, $set:ident($value:ident): $type:ty,)*
        }
        read {
            $($(#[$read_doc:meta])* $read:ident: $read_type:ty,)*
        }
        call {
            $($(#[$call_doc:meta])* $call:ident,)*
        }
        $($method:item)*
    ) => {
        #[pymethods]
        impl $class {
            $(
                $(#[$doc])*
                #[getter]
                fn $field(&self, py: Python<'_>) -> PyResult<$type> {
                    self.read(py, |inner| inner.$field)
                }

                #[setter($field)]
                fn $set(&self, py: Python<'_>, $value: $type) -> PyResult<()> {
                    self.write(py, |inner| inner.$field = $value)
                }
            )*

            $(
                $(#[$read_doc])*
                #[getter]
                fn $read(&self, py: Python<'_>) -> PyResult<$read_type> {
                    self.read(py, |inner| inner.$read())
                }
            )*

            $(
                $(#[$call_doc])*
                fn $call(&self, py: Python<'_>) -> PyResult<()> {
                    self.write(py, |inner| inner.$call())
                }
            )*

            $($method)*
        }
    };
}

pub(super) use delegate;
