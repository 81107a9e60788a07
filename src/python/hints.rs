//! Arguments and results whose exact Python types appear in the stubs.

use std::borrow::Cow;
use std::convert::Infallible;
use std::marker::PhantomData;

use pyo3::conversion::FromPyObjectOwned;
use pyo3::exceptions::PyTypeError;
#[cfg(feature = "stubs")]
use pyo3::inspect::PyStaticExpr;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyNone, PyTuple};
#[cfg(feature = "stubs")]
use pyo3::{type_hint_identifier, type_hint_subscript, type_hint_union};

/// An `asyncio.Future` that resolves with a `T`.
pub struct FutureOf<'py, T>(Bound<'py, PyAny>, PhantomData<fn() -> T>);

/// Python's `None`, for [`FutureOf`].
pub type Nothing = Py<PyNone>;

impl<'py, T> From<Bound<'py, PyAny>> for FutureOf<'py, T> {
    fn from(future: Bound<'py, PyAny>) -> Self {
        Self(future, PhantomData)
    }
}

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for FutureOf<'py, T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = Infallible;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr = type_hint_subscript!(type_hint_identifier!("asyncio", "Future"), T::OUTPUT_TYPE);

    fn into_pyobject(self, _: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(self.0)
    }
}

/// An awaitable whose result is a `T`.
pub struct AwaitableOf<'py, T>(Bound<'py, PyAny>, PhantomData<fn() -> T>);

impl<'py, T> From<Bound<'py, PyAny>> for AwaitableOf<'py, T> {
    fn from(awaitable: Bound<'py, PyAny>) -> Self {
        Self(awaitable, PhantomData)
    }
}

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for AwaitableOf<'py, T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = Infallible;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr =
        type_hint_subscript!(type_hint_identifier!("collections.abc", "Awaitable"), T::OUTPUT_TYPE);

    fn into_pyobject(self, _: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(self.0)
    }
}

/// A tuple of any number of `T`.
pub struct TupleOf<T>(Py<PyTuple>, PhantomData<fn() -> T>);

impl<T> TupleOf<T> {
    /// A tuple of `items`.
    pub fn new<'py>(py: Python<'py>, items: impl ExactSizeIterator<Item = T>) -> PyResult<Self>
    where
        T: IntoPyObject<'py>,
    {
        Ok(Self(PyTuple::new(py, items)?.unbind(), PhantomData))
    }

    /// Another reference to this tuple.
    pub fn clone_ref(&self, py: Python<'_>) -> Self {
        Self(self.0.clone_ref(py), PhantomData)
    }
}

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for TupleOf<T> {
    type Target = PyTuple;
    type Output = Bound<'py, PyTuple>;
    type Error = Infallible;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr = type_hint_subscript!(
        type_hint_identifier!("builtins", "tuple"),
        T::OUTPUT_TYPE,
        PyStaticExpr::Constant { value: pyo3::inspect::PyStaticConstant::Ellipsis }
    );

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(self.0.into_bound(py))
    }
}

/// A tuple of `T`. As an argument, any iterable of `T`.
pub struct Many<T>(pub Vec<T>);

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for Many<T> {
    type Target = PyTuple;
    type Output = Bound<'py, PyTuple>;
    type Error = PyErr;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr = TupleOf::<T>::OUTPUT_TYPE;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        PyTuple::new(py, self.0)
    }
}

impl<'py, T: FromPyObjectOwned<'py>> FromPyObject<'_, 'py> for Many<T> {
    type Error = PyErr;

    #[cfg(feature = "stubs")]
    const INPUT_TYPE: PyStaticExpr =
        type_hint_subscript!(type_hint_identifier!("collections.abc", "Iterable"), T::INPUT_TYPE);

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let items = object.try_iter()?.map(|item| item?.extract::<T>().map_err(Into::into));
        items.collect::<PyResult<Vec<T>>>().map(Self)
    }
}

/// A Python `bytes` value. An argument is copied only if Rust keeps it.
#[derive(Default)]
pub struct Bytes<'a>(pub Cow<'a, [u8]>);

impl<'py> IntoPyObject<'py> for Bytes<'_> {
    type Target = PyBytes;
    type Output = Bound<'py, PyBytes>;
    type Error = Infallible;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr = type_hint_identifier!("builtins", "bytes");

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(PyBytes::new(py, &self.0))
    }
}

impl<'a, 'py> FromPyObject<'a, 'py> for Bytes<'a> {
    type Error = PyErr;

    #[cfg(feature = "stubs")]
    const INPUT_TYPE: PyStaticExpr = type_hint_identifier!("builtins", "bytes");

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let refused = |_| PyTypeError::new_err(format!("expected bytes, not {}", object.get_type()));
        object.extract().map(Self).map_err(refused)
    }
}

/// A `dict[str, Any]`.
pub struct AnyDict<'py>(pub Bound<'py, PyDict>);

impl<'py> IntoPyObject<'py> for AnyDict<'py> {
    type Target = PyDict;
    type Output = Bound<'py, PyDict>;
    type Error = Infallible;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr = type_hint_subscript!(
        type_hint_identifier!("builtins", "dict"),
        type_hint_identifier!("builtins", "str"),
        type_hint_identifier!("typing", "Any")
    );

    fn into_pyobject(self, _: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(self.0)
    }
}

/// Builds a Python dict from `name: value` pairs.
macro_rules! dict {
    ($py:expr, { $($name:ident: $value:expr),* $(,)? }) => {{
        let dict = pyo3::types::PyDict::new($py);
        $(dict.set_item(stringify!($name), $value)?;)*
        dict
    }};
}
pub(crate) use dict;

/// Defines an argument type that the stubs declare as `hint`. At run time it accepts any object.
macro_rules! hinted {
    ($(#[$doc:meta])* $name:ident: $hint:expr) => {
        $(#[$doc])*
        pub struct $name<'a, 'py>(pub Borrowed<'a, 'py, PyAny>);

        impl<'a, 'py> FromPyObject<'a, 'py> for $name<'a, 'py> {
            type Error = Infallible;

            #[cfg(feature = "stubs")]
            const INPUT_TYPE: PyStaticExpr = $hint;

            fn extract(object: Borrowed<'a, 'py, PyAny>) -> Result<Self, Self::Error> {
                Ok(Self(object))
            }
        }
    };
}

#[cfg(feature = "stubs")]
const DATA: PyStaticExpr = type_hint_union!(
    type_hint_identifier!("builtins", "bytes"),
    type_hint_identifier!("builtins", "bytearray"),
    type_hint_identifier!("builtins", "memoryview")
);

hinted! {
    /// An event loop.
    EventLoop: type_hint_identifier!("asyncio", "AbstractEventLoop")
}
hinted! {
    /// The data of a proposal.
    Data: DATA
}
hinted! {
    /// Settings of a raw node.
    RawConfig: type_hint_identifier!("aioraft.raw._classes", "Config")
}
hinted! {
    /// The storage of a raw node.
    RawStorage: type_hint_identifier!("aioraft.raw._classes", "Storage")
}
hinted! {
    /// A chunk of a snapshot.
    Chunk: type_hint_identifier!("builtins", "bytes")
}
hinted! {
    /// The data of several proposals.
    Items: type_hint_subscript!(type_hint_identifier!("collections.abc", "Iterable"), DATA)
}
