//! The thread, the process and the interpreter to which a node belongs.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};

use parking_lot::Mutex;
use pyo3::exceptions::PyImportError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyCFunction, PyDict, PyTuple};

use crate::system::inherited;

/// The number of forks between the process that imported this module and this process. It distinguishes a child from
/// its parent without a system call.
static FORKS: AtomicU32 = AtomicU32::new(0);

/// The id of this process, as of the last [`notice_fork`].
static PROCESS_ID: AtomicU32 = AtomicU32::new(0);

/// The interpreter that imported this module first, or [`NO_INTERPRETER`].
static INTERPRETER: AtomicI64 = AtomicI64::new(NO_INTERPRETER);

/// Ids of interpreters are never negative.
const NO_INTERPRETER: i64 = -1;

thread_local! {
    // Its address identifies the thread. It is a Cell, so that the compiler never merges it with other constants.
    static THREAD: Cell<u8> = const { Cell::new(0) };
}

/// The data directories of all nodes that this process has created.
///
/// A thread locks this only while it holds the GIL. So no other thread holds the lock when Python forks, and the child
/// can take it.
static DATA_DIRS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// The regular files that stayed open when this process was forked. It is locked like [`DATA_DIRS`].
static INHERITED_FILES: Mutex<Vec<inherited::OpenFile>> = Mutex::new(Vec::new());

/// Makes children that are forked later close the files that a node has open in this directory.
pub fn close_in_children(data_dir: &Path) {
    if let Ok(path) = std::path::absolute(data_dir) {
        DATA_DIRS.lock().insert(path);
    }
}

/// If this process is a fork that no handler has reported, as a worker of uWSGI is, mark the nodes and clients of its
/// parent as foreign, and close their files. Private.
#[pyfunction]
pub fn notice_fork(_py: Python<'_>) {
    if PROCESS_ID.load(Ordering::Relaxed) != std::process::id() {
        after_fork();
    }
}

/// Return the descriptor, device and inode of each regular file that this process has inherited through a fork. It may
/// have closed some since. Private.
#[pyfunction]
pub fn inherited_files(py: Python<'_>) -> Vec<inherited::OpenFile> {
    notice_fork(py);
    INHERITED_FILES.lock().clone()
}

/// Keep an object, and all that it refers to, from being freed, even when the interpreter ends. Private.
#[pyfunction]
pub fn leak(object: Py<PyAny>) {
    std::mem::forget(object);
}

/// Marks the child as another process ([`Owner::check`]), and closes the files that it has inherited from the parent's
/// nodes. The caller must hold the GIL.
fn after_fork() {
    PROCESS_ID.store(std::process::id(), Ordering::Relaxed);
    FORKS.fetch_add(1, Ordering::Relaxed);
    // The child's exit must not wait for calls of the parent's threads, which do not exist here.
    crate::exit::reset_after_fork();
    let files = DATA_DIRS.lock().iter().flat_map(|dir| inherited::files_in(dir)).collect::<Vec<_>>();
    // If the system gives no list of descriptors, they stay open until the child ends.
    *INHERITED_FILES.lock() = inherited::release_files(files).unwrap_or_default();
}

/// Registers [`after_fork`] as a fork handler.
pub fn watch_forks(py: Python<'_>) -> PyResult<()> {
    PROCESS_ID.store(std::process::id(), Ordering::Relaxed);
    let os = py.import("os")?;
    if !os.hasattr("register_at_fork")? {
        return Ok(());
    }
    let after_fork =
        PyCFunction::new_closure(py, None, None, |_: &Bound<'_, PyTuple>, _: Option<&Bound<'_, PyDict>>| after_fork())?;
    let arguments = PyDict::new(py);
    arguments.set_item("after_in_child", after_fork)?;
    os.call_method("register_at_fork", (), Some(&arguments))?;
    Ok(())
}

/// Reserves this module for the current interpreter. Raises ImportError if another interpreter has imported it. Python
/// itself refuses that only from 3.12 on, and only for interpreters with a GIL of their own.
///
/// The module's classes and exceptions are objects of the first interpreter, and interpreters must not share objects.
pub fn claim_interpreter(py: Python<'_>) -> PyResult<()> {
    // SAFETY: the thread is attached to an interpreter, as `py` shows, so there is a current one.
    let current = unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) };
    if current < 0 {
        return Err(PyErr::fetch(py));
    }
    match INTERPRETER.compare_exchange(NO_INTERPRETER, current, Ordering::Relaxed, Ordering::Relaxed) {
        Err(first) if first != current => Err(PyImportError::new_err(format!(
            "only one interpreter of a process can use aioraft, and interpreter {first} has imported it; this is \
             interpreter {current}: import it only in interpreter {first}, or use a separate process"
        ))),
        _ => Ok(()),
    }
}

/// A thread of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    thread: usize,
    forks: u32,
}

/// How the calling thread differs from the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignThread {
    /// A child of the owner's process: the driver's thread does not exist there.
    Process,
    /// Another thread of the owner's process.
    Thread,
}

impl Owner {
    /// The calling thread.
    pub fn current() -> Self {
        Self { thread: THREAD.with(|here| std::ptr::from_ref(here) as usize), forks: FORKS.load(Ordering::Relaxed) }
    }

    /// Checks that the current thread is the owner.
    pub fn check(&self) -> Result<(), ForeignThread> {
        let caller = Self::current();
        if caller.forks != self.forks {
            Err(ForeignThread::Process)
        } else if caller.thread != self.thread {
            Err(ForeignThread::Thread)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_thread_is_foreign() {
        let owner = Owner::current();
        assert_eq!(owner.check(), Ok(()));
        assert_eq!(std::thread::spawn(move || owner.check()).join().unwrap(), Err(ForeignThread::Thread));
    }

    #[test]
    fn a_forked_child_is_foreign() {
        let owner = Owner { forks: FORKS.load(Ordering::Relaxed).wrapping_add(1), ..Owner::current() };
        assert_eq!(owner.check(), Err(ForeignThread::Process));
    }
}
