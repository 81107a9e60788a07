//! Keeps the interpreter's exit from aborting the process.
//!
//! Before Python 3.14, a finalizing interpreter ends each daemon thread that waits for the GIL with `pthread_exit`.
//! With glibc that unwinds the thread's stack, which aborts the process if the stack has Rust frames. A thread can lose
//! the GIL in any Python code, so Rust holds a [`PythonCall`] while it calls such code, and the exit waits until no
//! `PythonCall` exists.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicIsize};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::types::{PyCFunction, PyDict, PyTuple};

/// The longest time for which the interpreter's exit waits for [`PythonCall`]s.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The number of [`PythonCall`]s. It is negative in a child process that was forked during such a call.
static CALLS: AtomicIsize = AtomicIsize::new(0);

/// Set when the exit begins to wait: see [`attach`] and [`resume`].
static IS_EXITING: AtomicBool = AtomicBool::new(false);

/// Set only while the exit waits: see [`PythonCall::begin_unless_exit_waits`].
static IS_WAITING: AtomicBool = AtomicBool::new(false);

/// Exists while Rust calls Python code.
#[must_use]
pub struct PythonCall(());

impl PythonCall {
    /// Begins a call, which ends when the value is dropped.
    pub fn begin() -> Self {
        CALLS.fetch_add(1, SeqCst);
        Self(())
    }

    /// Begins a call of the application's code, unless the exit is waiting. Without this check, a busy event loop would
    /// begin the next call before the exit has seen the end of the last one.
    pub fn begin_unless_exit_waits() -> Option<Self> {
        (!IS_WAITING.load(SeqCst)).then(Self::begin)
    }
}

impl Drop for PythonCall {
    fn drop(&mut self) {
        CALLS.fetch_sub(1, SeqCst);
    }
}

/// For threads that Rust has started: runs `work` attached to the interpreter. Returns `None` if it is exiting.
pub fn attach<R>(work: impl FnOnce(Python<'_>) -> R) -> Option<R> {
    // This thread writes `CALLS` and then reads `IS_EXITING`. The exit writes `IS_EXITING` and then reads `CALLS`. So
    // at least one of them sees the other's write.
    let _call = PythonCall::begin();
    if IS_EXITING.load(SeqCst) {
        return None;
    }
    Python::try_attach(work)
}

/// Lets [`attach`] work again in a program that has run the `atexit` handlers itself, and keeps running. In a real exit
/// no other thread runs Python code after the wait.
pub fn resume(py: Python<'_>) -> PyResult<()> {
    let has_waited = IS_EXITING.load(SeqCst) && !IS_WAITING.load(SeqCst);
    if has_waited && !py.import("sys")?.call_method0("is_finalizing")?.is_truthy()? {
        register(py)?;
        IS_EXITING.store(false, SeqCst);
    }
    Ok(())
}

/// Resets the count of calls. Called in a forked child, in which the parent's other threads do not exist.
pub fn reset_after_fork() {
    CALLS.store(0, SeqCst);
}

/// Makes the interpreter's exit wait for [`PythonCall`]s.
///
/// The wait must come after all `atexit` handlers, since they may still use a node in another thread. `atexit` drops
/// its references to the handlers after it has called the last one. So this registers a handler whose destructor waits.
pub fn register(py: Python<'_>) -> PyResult<()> {
    let wait = WaitForCalls::default();
    let handler = move |_: &Bound<'_, PyTuple>, _: Option<&Bound<'_, PyDict>>| wait.arm();
    py.import("atexit")?.call_method1("register", (PyCFunction::new_closure(py, None, None, handler)?,))?;
    Ok(())
}

#[derive(Default)]
struct WaitForCalls {
    /// Whether the handler was called. A child of `multiprocessing` releases the handlers without calling them, and
    /// keeps running.
    is_armed: AtomicBool,
}

impl WaitForCalls {
    fn arm(&self) {
        self.is_armed.store(true, SeqCst);
    }
}

impl Drop for WaitForCalls {
    fn drop(&mut self) {
        if !self.is_armed.load(SeqCst) {
            return;
        }
        IS_EXITING.store(true, SeqCst);
        IS_WAITING.store(true, SeqCst);
        let until = Instant::now() + WAIT_MAX;
        // The last check is made with the GIL, which this thread then keeps until the interpreter finalizes.
        Python::try_attach(|py| {
            while CALLS.load(SeqCst) > 0 && Instant::now() < until {
                py.detach(|| std::thread::sleep(Duration::from_millis(1)));
            }
        });
        // Reset this, because a program can run the `atexit` handlers itself and then keep running.
        IS_WAITING.store(false, SeqCst);
    }
}
