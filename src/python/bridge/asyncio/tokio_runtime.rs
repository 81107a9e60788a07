//! The tokio runtime of rare calls: those of `AdminClient`. pyo3-async-runtimes makes asyncio futures of them.
//!
//! That library's own runtime never ends, has no threads in a forked child, and takes the GIL while the interpreter
//! exits. This one exists only while calls are pending, belongs to one process, and takes the GIL through [`exit`].

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyCFunction, PyTuple};
use pyo3_async_runtimes::{TaskLocals, generic};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinError;

use crate::exit::{self, PythonCall};

const THREAD_NAME: &str = "aioraft-admin";

/// The runtime that new calls use. It is locked only with the GIL, so never during a fork.
static SHARED: Mutex<Weak<RareCalls>> = Mutex::new(Weak::new());

thread_local! {
    /// The runtime on which this thread's tasks are spawned. pyo3-async-runtimes passes none.
    static CURRENT: RefCell<Weak<RareCalls>> = const { RefCell::new(Weak::new()) };
}

/// A runtime. Each of its tasks holds a reference, and its thread ends after the last one.
pub struct RareCalls {
    handle: Handle,
    process: u32,
    /// Dropping this ends the runtime's thread.
    _running: oneshot::Sender<()>,
}

impl RareCalls {
    /// Returns the runtime of this process, and starts it if necessary.
    pub fn get(_: Python<'_>) -> PyResult<Arc<Self>> {
        let mut shared = SHARED.lock();
        match shared.upgrade() {
            Some(runtime) if runtime.process == std::process::id() => return Ok(runtime),
            // Its thread does not exist in a forked child, and may have left its locks taken.
            inherited => std::mem::forget(inherited),
        }
        let started = Self::start().map_err(|error| no_thread_error(&error))?;
        *shared = Arc::downgrade(&started);
        Ok(started)
    }

    /// Starts a runtime on a thread of its own, which runs until `_running` is dropped.
    fn start() -> std::io::Result<Arc<Self>> {
        let runtime = Builder::new_current_thread().build()?;
        let (running, ended) = oneshot::channel();
        let started =
            Arc::new(Self { handle: runtime.handle().clone(), process: std::process::id(), _running: running });
        let current = Arc::downgrade(&started);
        std::thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
            CURRENT.set(current);
            let _ = runtime.block_on(ended);
        })?;
        Ok(started)
    }

    /// Runs `call`, and returns a future of the running event loop with its result.
    pub fn to_future<'py, T>(
        self: &Arc<Self>,
        py: Python<'py>,
        call: impl Future<Output = PyResult<T>> + Send + 'static,
    ) -> PyResult<Bound<'py, PyAny>>
    where
        T: for<'a> IntoPyObject<'a> + Send + 'static,
    {
        let _call = PythonCall::begin();
        // A program may have run the `atexit` handlers itself. This lets the runtime's thread take the GIL again then.
        exit::resume(py)?;
        CURRENT.set(Arc::downgrade(self));
        let event_loop = py.import("asyncio")?.call_method0("get_running_loop")?;
        let guarded = Bound::new(py, GuardedLoop(event_loop.unbind()))?;
        generic::future_into_py_with_locals::<Self, _, _>(py, TaskLocals::new(guarded.into_any()), call)
    }
}

/// The event loop, as pyo3-async-runtimes sees it. The callback with which that library resolves a future is Rust code
/// that calls Python code, so it must run as a [`PythonCall`].
#[pyclass(frozen)]
struct GuardedLoop(Py<PyAny>);

#[pymethods]
impl GuardedLoop {
    fn create_future(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.call_method0(py, "create_future")
    }

    #[pyo3(signature = (callback, *arguments, context))]
    fn call_soon_threadsafe(
        &self,
        py: Python<'_>,
        callback: Py<PyAny>,
        arguments: Py<PyTuple>,
        context: Py<PyAny>,
    ) -> PyResult<Py<PyAny>> {
        let guarded = PyCFunction::new_closure(py, None, None, move |no_arguments, _| {
            let _call = PythonCall::begin();
            callback.call1(no_arguments.py(), &arguments)
        })?;
        self.0.call_method(py, "call_soon_threadsafe", (guarded,), Some(&[("context", context)].into_py_dict(py)?))
    }
}

/// Runs `work` on a new thread. The receiver fails if it panics.
///
/// tokio's pool would keep the work queued if no thread can start, and run it after its call has failed.
pub fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> PyResult<oneshot::Receiver<T>> {
    let (sender, receiver) = oneshot::channel();
    let started = std::thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
        // This fails if the call was cancelled.
        let _ = sender.send(work());
    });
    started.map_err(|error| no_thread_error(&error))?;
    Ok(receiver)
}

fn no_thread_error(cause: &std::io::Error) -> PyErr {
    PyOSError::new_err(format!("cannot start a thread for the request: {cause}"))
}

/// Why a task has no result; `None` if it could not be started.
pub struct TaskError(Option<JoinError>);

impl generic::JoinError for TaskError {
    fn is_panic(&self) -> bool {
        self.0.as_ref().is_some_and(JoinError::is_panic)
    }

    fn into_panic(self) -> Box<dyn Any + Send> {
        self.0.and_then(|error| error.try_into_panic().ok()).unwrap_or_else(|| Box::new(()))
    }
}

type Task = Pin<Box<dyn Future<Output = Result<(), TaskError>> + Send>>;

impl generic::Runtime for RareCalls {
    type JoinError = TaskError;
    type JoinHandle = Task;

    fn spawn<F: Future<Output = ()> + Send + 'static>(task: F) -> Task {
        let spawned = CURRENT.with_borrow(Weak::upgrade).map(|runtime| {
            let handle = runtime.handle.clone();
            handle.spawn(async move {
                // The task keeps the runtime alive until it has ended.
                let _runtime = runtime;
                task.await;
            })
        });
        Box::pin(async { spawned.ok_or(TaskError(None))?.await.map_err(|error| TaskError(Some(error))) })
    }

    /// The library calls this only to pass a result to the event loop, for which it takes the GIL. That runs on the
    /// runtime's own thread: if another one could not be started, the call would never end.
    fn spawn_blocking<F: FnOnce() + Send + 'static>(work: F) -> Task {
        Self::spawn(async { exit::attach(|_| work()).unwrap_or_default() })
    }
}

/// No task of this runtime awaits Python, so none needs to know its event loop.
impl generic::ContextExt for RareCalls {
    fn scope<F: Future<Output = R> + Send + 'static, R>(
        _: TaskLocals,
        task: F,
    ) -> Pin<Box<dyn Future<Output = R> + Send>> {
        Box::pin(task)
    }

    fn get_task_locals() -> Option<TaskLocals> {
        None
    }
}

/// For `make bench`: resolves with `value`, through pyo3-async-runtimes instead of the application channel.
#[cfg(feature = "echo")]
pub fn echo(py: Python<'_>, value: usize) -> PyResult<Bound<'_, PyAny>> {
    /// Keeps the runtime between two calls.
    static KEPT: std::sync::OnceLock<Arc<RareCalls>> = std::sync::OnceLock::new();
    let runtime = RareCalls::get(py)?;
    KEPT.get_or_init(|| Arc::clone(&runtime));
    runtime.to_future(py, async move { Ok(value) })
}
