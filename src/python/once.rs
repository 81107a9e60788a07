//! Values that are computed at their first use, in a way that a forked child survives.
//!
//! PyO3's `PyOnceLock` and `intern!` mark a value as being computed, and then wait for the GIL. If another thread forks
//! at that moment, the child inherits the mark without the thread, and its first use of the value waits for ever.

use std::sync::OnceLock;

use pyo3::prelude::*;

/// A value that is computed at its first use. Several threads may compute it at once, and the first result is kept.
pub struct FirstValue<T>(OnceLock<T>);

impl<T> FirstValue<T> {
    /// A value that is not computed yet.
    pub const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// The value. Nothing is marked while `compute` runs, so it may run Python code and lose the GIL.
    pub fn get_or_try_init<E>(&self, _py: Python<'_>, compute: impl FnOnce() -> Result<T, E>) -> Result<&T, E> {
        if let Some(value) = self.0.get() {
            return Ok(value);
        }
        let computed = compute()?;
        // No fork can interrupt this, because the thread is attached and runs no Python code while it stores the value.
        Ok(self.0.get_or_init(|| computed))
    }
}

impl<T> Default for FirstValue<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// The interned `str` with this text, as PyO3's `intern!` gives it.
macro_rules! intern {
    ($py:expr, $text:expr) => {{
        use pyo3::types::PyString;
        static INTERNED: $crate::once::FirstValue<pyo3::Py<PyString>> = $crate::once::FirstValue::new();
        let py = $py;
        let interned = || Ok::<_, std::convert::Infallible>(PyString::intern(py, $text).unbind());
        let Ok(text) = INTERNED.get_or_try_init(py, interned);
        text.bind(py)
    }};
}
pub(crate) use intern;
