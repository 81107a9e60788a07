//! Two shortcuts past PyO3 for the call of `apply`, which every replica makes for every command. Together they save a
//! quarter of the instructions of applying an entry, and a tenth of those of `propose_many`. Neither relies on the GIL.

use std::sync::atomic::{Ordering, fence};

use pyo3::ffi;
use pyo3::prelude::*;

use super::entry::Entry;

/// Returns a Python object for `entry`. That is `previous` if nothing else refers to it, which saves freeing one object
/// and allocating another. An entry that the application has kept is never changed.
#[inline]
pub fn reuse_or_create<'py>(
    py: Python<'py>,
    previous: Option<ReusableEntry<'py>>,
    entry: Entry,
) -> PyResult<ReusableEntry<'py>> {
    let Some(previous) = previous.filter(ReusableEntry::is_only_reference) else {
        return Bound::new(py, entry).map(ReusableEntry);
    };
    let object = &previous.0;
    // The pointer to the whole object has the right to write, which a pointer from `&Entry` would lack.
    let contents = object.as_ptr().with_addr(std::ptr::from_ref(object.get()).addr()).cast::<Entry>();
    // SAFETY: `contents` points to a valid `Entry`. Any `&Entry` borrows a reference to the object, and we own the only
    // one. No thread can get another before the write has ended: the class has no weak references, and the garbage
    // collector, which can find any object, first stops all threads. It cannot stop this one between the check and the
    // write, because nothing there calls Python.
    drop(unsafe { contents.replace(entry) });
    Ok(previous)
}

/// An `Entry` that this thread has created: a `Bound` cannot move to another thread.
pub struct ReusableEntry<'py>(Bound<'py, Entry>);

impl<'py> ReusableEntry<'py> {
    /// The Python object.
    pub fn object(&self) -> &Bound<'py, Entry> {
        &self.0
    }

    #[inline]
    fn is_only_reference(&self) -> bool {
        // Without the GIL, a reference count has two parts. Only the thread that created the object changes the first,
        // and the second is read atomically. So on this thread, their sum is exact.
        // SAFETY: the object is alive, and the thread is attached.
        let is_only = unsafe { ffi::Py_REFCNT(self.0.as_ptr()) } == 1;
        // Another thread may have read the entry before it dropped its reference.
        fence(Ordering::Acquire);
        is_only
    }
}

/// Calls `function(argument)`. In the stable ABI of Python 3.11, PyO3's `call1` builds a tuple for that.
#[inline]
pub fn call_with_one<'py>(function: &Bound<'py, PyAny>, argument: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    let end = std::ptr::null_mut::<ffi::PyObject>();
    // SAFETY: both objects are alive, and null ends the list of arguments. The function returns a new reference, or null
    // with an exception.
    unsafe {
        let returned = ffi::PyObject_CallFunctionObjArgs(function.as_ptr(), argument.as_ptr(), end);
        Bound::from_owned_ptr_or_err(function.py(), returned)
    }
}
