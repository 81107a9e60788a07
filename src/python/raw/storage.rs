//! The storage of a node: raft-rs' `MemStorage`, or any Python object with the same methods.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use raft::storage::MemStorage as Memory;
use raft::{GetEntriesContext, NO_LIMIT, RaftState, Storage as _, StorageError, eraftpb};

use super::errors::{self, ConsumedError};
use super::messages::{self, ConfState, Entry, HardState, Snapshot};
use super::progress::check_has_successor;
use crate::exit::PythonCall;
use crate::hints::Many;
use crate::interrupts;

/// `Memory` has a lock of its own, but panics at an invalid argument. This lock spans the check and the call.
type SharedMemory = Arc<Mutex<Memory>>;

/// The adapter through which raft-rs uses a storage.
pub struct StorageAdapter {
    /// The Python object.
    pub object: Py<PyAny>,
    /// The object's content if it is a `MemStorage`, so that raft-rs can read it without calls into Python.
    memory: Option<SharedMemory>,
    /// The storage's exceptions. Shared, so that `RawNode::new` can read them even if raft-rs has dropped this adapter.
    pub exceptions: Arc<Mutex<StorageExceptions>>,
}

/// Exceptions of a storage in Python, which raft-rs cannot pass on.
#[derive(Default)]
pub struct StorageExceptions {
    /// The first exception that matches no `StorageError` of raft-rs.
    pub unknown: Option<PyErr>,
    /// The last exception that matches a `StorageError`. It may be the cause of a panic.
    pub known: Option<PyErr>,
}

impl StorageAdapter {
    /// The adapter for any object. A missing method causes an error only when raft-rs calls that method.
    pub fn new(object: &Bound<'_, PyAny>) -> Self {
        let memory = object.cast::<MemStorage>().ok().map(|storage| storage.get().0.clone());
        Self { object: object.clone().unbind(), memory, exceptions: Arc::default() }
    }

    /// Takes the exceptions that the storage has raised since the last call.
    pub fn take_exceptions(&self) -> StorageExceptions {
        if self.memory.is_some() {
            return StorageExceptions::default();
        }
        std::mem::take(&mut self.exceptions.lock())
    }

    fn call<T>(&self, work: impl FnOnce(&Bound<'_, PyAny>) -> PyResult<T>) -> raft::Result<T> {
        let _call = PythonCall::begin();
        Python::attach(|py| {
            work(self.object.bind(py)).map_err(|error| {
                let known = errors::to_storage_error(py, &error);
                // This runs Python code, so it must not hold the lock.
                let text = errors::describe(py, &error);
                let mut raised = self.exceptions.lock();
                match known {
                    Some(_) => raised.known = Some(error),
                    None if interrupts::stops_event_loop(py, &error) => raised.unknown = Some(error),
                    // Later exceptions are consequences of the first one.
                    None => _ = raised.unknown.get_or_insert(error),
                }
                raft::Error::Store(known.unwrap_or_else(|| StorageError::Other(text.into())))
            })
        })
    }
}

impl raft::Storage for StorageAdapter {
    fn initial_state(&self) -> raft::Result<RaftState> {
        if let Some(memory) = &self.memory {
            return memory.lock().initial_state();
        }
        self.call(|object| {
            let (hard_state, conf_state) = object.call_method0("initial_state")?.extract::<(HardState, ConfState)>()?;
            Ok(RaftState::new(hard_state.0, conf_state.0))
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let max_size = max_size.into().filter(|size| *size != NO_LIMIT);
        if let Some(memory) = &self.memory {
            return read_memory_entries(&memory.lock(), low, high, max_size, context);
        }
        self.call(|object| {
            let context = EntriesContext(Mutex::new(Some(context)));
            let found = object.call_method1("entries", (low, high, max_size, context))?.extract::<Many<Entry>>()?;
            let mut found = messages::unwrap_entries(found);
            let too_few = found.is_empty() && low < high;
            if !messages::are_contiguous(&found, low) || too_few || found.len() as u64 > high.saturating_sub(low) {
                let indexes = found.iter().map(|entry| entry.index).take(10).collect::<Vec<_>>();
                return Err(PyValueError::new_err(format!(
                    "entries({low}, {high}) returned indexes {indexes:?}: it must return at least one entry, with \
                     consecutive indexes from {low} on and below {high}"
                )));
            }
            raft::util::limit_size(&mut found, max_size);
            Ok(found)
        })
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match &self.memory {
            Some(memory) => memory.lock().term(index),
            None => self.call(|object| object.call_method1("term", (index,))?.extract()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        match &self.memory {
            Some(memory) => memory.lock().first_index(),
            None => self.call(|object| object.call_method0("first_index")?.extract()),
        }
    }

    fn last_index(&self) -> raft::Result<u64> {
        match &self.memory {
            Some(memory) => memory.lock().last_index(),
            None => self.call(|object| object.call_method0("last_index")?.extract()),
        }
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        match &self.memory {
            Some(memory) => read_memory_snapshot(&memory.lock(), request_index, to),
            None => {
                self.call(|object| Ok(object.call_method1("snapshot", (request_index, to))?.extract::<Snapshot>()?.0))
            }
        }
    }
}

/// Reads entries, but checks the range first. For an invalid range, raft-rs' `MemStorage` would panic while it holds
/// its lock, and could not be used any more.
fn read_memory_entries(
    memory: &Memory,
    low: u64,
    high: u64,
    max_size: Option<u64>,
    context: GetEntriesContext,
) -> raft::Result<Vec<eraftpb::Entry>> {
    if high > memory.last_index()? + 1 || low > high {
        return Err(StorageError::Unavailable.into());
    }
    if low < memory.first_index()? {
        return Err(StorageError::Compacted.into());
    }
    if low == high {
        return Ok(Vec::new());
    }
    memory.entries(low, high, max_size, context)
}

fn read_memory_snapshot(memory: &Memory, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
    let commit = memory.rl().hard_state().commit;
    memory.term(commit)?;
    memory.snapshot(request_index, to)
}

/// The context of a call of `entries`. If `can_async`, a storage may raise `LogTemporarilyUnavailableError`, fetch the
/// entries in the background, and then pass this context to `RawNode.on_entries_fetched`.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct EntriesContext(Mutex<Option<GetEntriesContext>>);

impl EntriesContext {
    /// Takes the value for raft-rs. This works once.
    pub fn take(&self) -> PyResult<GetEntriesContext> {
        let context = self.0.lock().take();
        let context = context.ok_or_else(|| ConsumedError::new_err("this context was already used"))?;
        if !context.can_async() {
            return Err(PyValueError::new_err("this call needed the entries at once: its `can_async` is False"));
        }
        Ok(context)
    }
}

#[pymethods]
impl EntriesContext {
    /// Whether the entries may be fetched later.
    #[getter]
    fn can_async(&self) -> bool {
        self.0.lock().as_ref().is_some_and(GetEntriesContext::can_async)
    }
}

/// The state of a node in memory, for tests, simulators and examples. It is lost with the process. To restart a node,
/// create another `RawNode` with the same storage.
///
/// The log begins empty, with the members in `conf_state`. Without members, the node must receive a snapshot first: see
/// docs/advanced/raw.md.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct MemStorage(SharedMemory);

#[pymethods]
impl MemStorage {
    #[new]
    #[pyo3(signature = (conf_state = None))]
    fn new(conf_state: Option<ConfState>) -> Self {
        let memory = Memory::new();
        if let Some(state) = conf_state {
            memory.wl().set_conf_state(state.0);
        }
        Self(Arc::new(Mutex::new(memory)))
    }

    /// Return the stored hard state and members.
    fn initial_state(&self) -> PyResult<(HardState, ConfState)> {
        let state = self.0.lock().initial_state().map_err(errors::to_py)?;
        Ok((HardState(state.hard_state), ConfState(state.conf_state)))
    }

    /// Return the entries from `low` up to, but not including, `high`: at most `max_size` bytes of them, but at least
    /// one. Raises `CompactedError` and `UnavailableError`.
    #[pyo3(signature = (low: "int", high: "int", max_size: "int | None" = None, context: "EntriesContext | None" = None))]
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: Option<u64>,
        context: Option<&Bound<'_, EntriesContext>>,
    ) -> PyResult<Vec<Entry>> {
        let can_async = context.is_some_and(|context| context.get().can_async());
        let found = read_memory_entries(&self.0.lock(), low, high, max_size, GetEntriesContext::empty(can_async));
        Ok(found.map_err(errors::to_py)?.into_iter().map(Entry).collect())
    }

    /// Return the term of the entry at `index`. Raises `CompactedError` and `UnavailableError`.
    #[pyo3(signature = (index: "int"))]
    fn term(&self, index: u64) -> PyResult<u64> {
        self.0.lock().term(index).map_err(errors::to_py)
    }

    /// Return the index of the first entry.
    fn first_index(&self) -> PyResult<u64> {
        self.0.lock().first_index().map_err(errors::to_py)
    }

    /// Return the index of the last entry. In an empty log this is `first_index() - 1`.
    fn last_index(&self) -> PyResult<u64> {
        self.0.lock().last_index().map_err(errors::to_py)
    }

    /// Return a snapshot without data at the commit index, or at `request_index` if that is higher. Raises
    /// `SnapshotTemporarilyUnavailableError` once after `trigger_snapshot_unavailable`.
    #[pyo3(signature = (request_index: "int" = 0, to: "int" = 0))]
    fn snapshot(&self, request_index: u64, to: u64) -> PyResult<Snapshot> {
        read_memory_snapshot(&self.0.lock(), request_index, to).map(Snapshot).map_err(errors::to_py)
    }

    /// Append entries, which replace all entries from the first one's index on. Raises ValueError for a gap and for
    /// compacted indexes.
    fn append(&self, entries: Many<Entry>) -> PyResult<()> {
        let entries = messages::unwrap_entries(entries);
        let Some(first) = entries.first().map(|entry| entry.index) else { return Ok(()) };
        check_has_successor(&[entries.last().map_or(0, |entry| entry.index)])?;
        let memory = self.0.lock();
        let begin = memory.first_index().map_err(errors::to_py)?;
        let end = memory.last_index().map_err(errors::to_py)?;
        if first < begin || first > end + 1 || !messages::are_contiguous(&entries, first) {
            return Err(PyValueError::new_err(format!(
                "entries from {first} on do not fit a log from {begin} to {end}: they must begin in it or directly \
                 after it, and have consecutive indexes"
            )));
        }
        memory.wl().append(&entries).map_err(errors::to_py)?;
        Ok(())
    }

    /// Remove the entries before `index`. Raises ValueError if `index` is after the last entry. The last entry must
    /// stay, because its term is needed.
    #[pyo3(signature = (index: "int"))]
    fn compact(&self, index: u64) -> PyResult<()> {
        let memory = self.0.lock();
        let end = memory.last_index().map_err(errors::to_py)?;
        if index > end {
            return Err(PyValueError::new_err(format!(
                "compact({index}): the log ends at {end}, and its last entry must stay"
            )));
        }
        memory.wl().compact(index).map_err(errors::to_py)?;
        Ok(())
    }

    /// Replace the log with a snapshot. Raises `SnapshotOutOfDateError`.
    fn apply_snapshot(&self, snapshot: Snapshot) -> PyResult<()> {
        check_has_successor(&[snapshot.0.get_metadata().index])?;
        self.0.lock().wl().apply_snapshot(snapshot.0).map_err(errors::to_py)
    }

    /// Store the hard state.
    fn set_hard_state(&self, hard_state: HardState) {
        self.0.lock().wl().set_hardstate(hard_state.0);
    }

    /// Store a new commit index from `LightReady.commit_index`.
    #[pyo3(signature = (index: "int"))]
    fn set_commit(&self, index: u64) {
        self.0.lock().wl().mut_hard_state().commit = index;
    }

    /// Store the members.
    fn set_conf_state(&self, conf_state: ConfState) {
        self.0.lock().wl().set_conf_state(conf_state.0);
    }

    /// Make the next call of `snapshot` fail, to test how a leader waits for a snapshot.
    fn trigger_snapshot_unavailable(&self) {
        self.0.lock().wl().trigger_snap_unavailable();
    }

    /// Set whether `entries` fails for calls that can wait (`EntriesContext.can_async`).
    #[pyo3(signature = (unavailable: "bool"))]
    fn trigger_log_unavailable(&self, unavailable: bool) {
        self.0.lock().wl().trigger_log_unavailable(unavailable);
    }

    /// Return the context of the last call of `entries` that `trigger_log_unavailable` made fail, for
    /// `RawNode.on_entries_fetched`.
    fn take_entries_context(&self) -> Option<EntriesContext> {
        self.0.lock().wl().take_get_entries_context().map(|context| EntriesContext(Mutex::new(Some(context))))
    }

    /// The first and the last index.
    fn __repr__(&self) -> PyResult<String> {
        Ok(format!("MemStorage(<entries {} to {}>)", self.first_index()?, self.last_index()?))
    }
}
