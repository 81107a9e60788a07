//! Makes sure that an *interrupt*, KeyboardInterrupt or SystemExit, reaches the program.
//!
//! A signal handler runs inside any Python code that the main thread calls, including `repr`, `str`, the constructor of
//! an exception, and the event loop's `call_soon`. So any such call can fail with an interrupt. Often Rust cannot return
//! at that point, because it would leave calls unresolved. It then *defers* the interrupt and finishes its work, and
//! the enclosing [`scope`] raises the interrupt.
//!
//! So an error from Python is never just dropped. It is returned, or it passes through this module:
//!
//! | function | for |
//! |---|---|
//! | [`retry`] | a call that must take effect, and is safe to repeat |
//! | [`report`] | the error of any other call |
//! | [`build_error`] | an exception that is stored or given to a future, instead of raised |
//! | [`text_of`] | `str` of an object: PyO3's `Display` discards errors |

use std::cell::Cell;

use pyo3::exceptions::{PyKeyboardInterrupt, PySystemExit};
use pyo3::prelude::*;

/// How often an interrupted call is repeated. One signal interrupts one call, so this limit matters only for code that
/// raises an interrupt every time.
const RETRIES_MAX: usize = 3;

thread_local! {
    /// The state of this thread's innermost [`scope`].
    static INNERMOST: Cell<ScopeState> = const { Cell::new(ScopeState::Absent) };
}

#[derive(Default)]
enum ScopeState {
    #[default]
    Absent,
    Uninterrupted,
    Interrupted(Box<PyErr>),
}

/// Restores the state of the enclosing scope when it is dropped, even by a panic.
struct Enclosing(ScopeState);

impl Drop for Enclosing {
    fn drop(&mut self) {
        INNERMOST.set(std::mem::take(&mut self.0));
    }
}

/// Whether `error` is KeyboardInterrupt or SystemExit. If a callback raises one of them, the event loop stops and
/// re-raises it.
pub fn stops_event_loop(py: Python<'_>, error: &PyErr) -> bool {
    error.is_instance_of::<PyKeyboardInterrupt>(py) || error.is_instance_of::<PySystemExit>(py)
}

/// Runs `work`. If that has deferred an interrupt, returns the interrupt instead of the outcome of `work`.
///
/// Each function that Python calls needs a scope if it may defer an interrupt.
#[inline]
pub fn scope<T>(work: impl FnOnce() -> PyResult<T>) -> PyResult<T> {
    let _enclosing = Enclosing(INNERMOST.replace(ScopeState::Uninterrupted));
    let outcome = work();
    match INNERMOST.take() {
        ScopeState::Interrupted(interrupt) => Err(*interrupt),
        ScopeState::Absent | ScopeState::Uninterrupted => outcome,
    }
}

/// Keeps `error` for the innermost [`scope`], which raises its first interrupt. Returns `error` if it is no interrupt,
/// or if there is no scope.
#[cold]
pub fn defer(py: Python<'_>, error: PyErr) -> PyResult<()> {
    if !stops_event_loop(py, &error) {
        return Err(error);
    }
    match INNERMOST.take() {
        ScopeState::Absent => return Err(error),
        ScopeState::Uninterrupted => INNERMOST.set(ScopeState::Interrupted(Box::new(error))),
        interrupted @ ScopeState::Interrupted(_) => INNERMOST.set(interrupted),
    }
    Ok(())
}

/// Makes `call`. If it is interrupted, defers the interrupt and makes it again. It may have taken effect the first time.
#[inline]
pub fn retry<T>(py: Python<'_>, mut call: impl FnMut() -> PyResult<T>) -> PyResult<T> {
    let mut retries_left = RETRIES_MAX;
    loop {
        match call() {
            Err(error) if retries_left > 0 => defer(py, error)?,
            outcome => return outcome,
        }
        retries_left -= 1;
    }
}

/// Handles an error that has no caller. An interrupt is deferred. Any other error goes to `sys.unraisablehook`, with
/// the `object` that has caused it.
#[cold]
pub fn report(py: Python<'_>, error: PyErr, object: Option<&Bound<'_, PyAny>>) {
    if let Err(error) = defer(py, error) {
        error.write_unraisable(py, object);
    }
}

/// The error from `make`, with its exception object created. PyO3 creates that object at its first use, and if the
/// constructor is interrupted, silently puts the interrupt in its place.
pub fn build_error(py: Python<'_>, make: impl Fn() -> PyErr) -> PyErr {
    let built = retry(py, || {
        let error = make();
        if stops_event_loop(py, &error) {
            return Err(error);
        }
        Ok(error)
    });
    built.unwrap_or_else(|interrupt| interrupt)
}

/// `str(object)`, or a placeholder if that fails.
pub fn text_of(object: &Bound<'_, PyAny>) -> String {
    match retry(object.py(), || object.str()) {
        Ok(text) => text.to_string_lossy().into_owned(),
        Err(_) => "<str() failed>".to_owned(),
    }
}
