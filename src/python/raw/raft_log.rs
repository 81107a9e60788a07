//! `RaftLog`: a node's log, with the entries that are not stored yet.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::{PyTraverseError, PyVisit};
use raft::GetEntriesContext;

use super::errors;
use super::fields::{Fields, delegate};
use super::messages::{self, Entry, Snapshot};
use super::node::RawNode;
use super::storage::StorageAdapter;
use crate::hints::Many;

type Inner = raft::RaftLog<StorageAdapter>;

/// The current log of a node. Methods raise `CompactedError` and `UnavailableError` for entries that it does not have.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct RaftLog(pub Py<RawNode>);

impl RaftLog {
    fn write<T>(&self, py: Python<'_>, write: impl FnOnce(&mut Inner) -> T) -> PyResult<T> {
        self.0.bind(py).try_borrow_mut()?.write(|node| write(&mut node.raft.raft_log))
    }

    fn read<T>(&self, py: Python<'_>, read: impl FnOnce(&Inner) -> T) -> PyResult<T> {
        self.0.bind(py).try_borrow()?.read(|node| read(&node.raft.raft_log))
    }
}

fn wrap_entries(entries: Vec<raft::eraftpb::Entry>) -> Vec<Entry> {
    entries.into_iter().map(Entry).collect()
}

delegate! {
    RaftLog {
        /// The highest index that is known to be committed.
        committed, set_committed(index): u64,
        /// The highest index that is durable.
        persisted, set_persisted(index): u64,
        /// The highest index that is applied.
        applied, set_applied(index): u64,
    }
    read {
        /// Index of the first entry.
        first_index: u64,
        /// Index of the last entry.
        last_index: u64,
        /// Term of the last entry.
        last_term: u64,
        /// Whether `next_entries` would return any.
        has_next_entries: bool,
    }
    call {}

    /// The first, last, committed and applied indexes.
    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
let first = self.first_index(py)?;
let last = self.last_index(py)?;
let committed = self.committed(py)?;
let applied = self.applied(py)?;
        Ok(format!("<RaftLog {first} to {last}, committed {committed}, applied {applied}>"))
    }

    /// A copy of the entries and the snapshot that are not stored yet.
    #[getter]
    fn unstable(&self, py: Python<'_>) -> PyResult<Unstable> {
        self.read(py, |log| {
            let raft::Unstable { snapshot, entries, entries_size, offset, .. } = log.unstable();
            Unstable {
                snapshot: snapshot.clone().map(Snapshot),
                entries: wrap_entries(entries.clone()),
                entries_size: *entries_size,
                offset: *offset,
            }
        })
    }

    /// Return the term of the entry at `index`, or 0 if there is none.
    #[pyo3(signature = (index: "int"))]
    fn term(&self, py: Python<'_>, index: u64) -> PyResult<u64> {
        self.read(py, |log| log.term(index))?.map_err(errors::to_py)
    }

    /// Return whether the entry at `index` has this term. Then all earlier entries match as well (section 5.3 of the
    /// paper).
    #[pyo3(signature = (index: "int", term: "int"))]
    fn match_term(&self, py: Python<'_>, index: u64, term: u64) -> PyResult<bool> {
        self.read(py, |log| log.match_term(index, term))
    }

    /// Return whether a log with this last entry is at least as up-to-date as this one. If not, this node refuses to
    /// vote for a candidate with that log (section 5.4.1 of the paper).
    #[pyo3(signature = (last_index: "int", term: "int"))]
    fn is_up_to_date(&self, py: Python<'_>, last_index: u64, term: u64) -> PyResult<bool> {
        self.read(py, |log| log.is_up_to_date(last_index, term))
    }

    /// Return the entries from `low` on: at most `max_size` bytes of them, but at least one.
    #[pyo3(signature = (low: "int", max_size: "int | None" = None))]
    fn entries(&self, py: Python<'_>, low: u64, max_size: Option<u64>) -> PyResult<Vec<Entry>> {
        let found = self.read(py, |log| log.entries(low, max_size, GetEntriesContext::empty(false)))?;
        found.map(wrap_entries).map_err(errors::to_py)
    }

    /// Return the entries from `low` up to, but not including, `high`. Raises ValueError if `low` is greater than
    /// `high`.
    #[pyo3(signature = (low: "int", high: "int", max_size: "int | None" = None))]
    fn slice(&self, py: Python<'_>, low: u64, high: u64, max_size: Option<u64>) -> PyResult<Vec<Entry>> {
        if low > high {
            return Err(PyValueError::new_err(format!("slice({low}, {high}): low is greater than high")));
        }
        if high > self.last_index(py)?.saturating_add(1) {
            return Err(errors::to_py(raft::StorageError::Unavailable.into()));
        }
        let found = self.read(py, |log| log.slice(low, high, max_size, GetEntriesContext::empty(false)))?;
        found.map(wrap_entries).map_err(errors::to_py)
    }

    /// Return all entries.
    fn all_entries(&self, py: Python<'_>) -> PyResult<Vec<Entry>> {
        let found = self.read(py, |log| log.entries(log.first_index(), None, GetEntriesContext::empty(false)))?;
        found.map(wrap_entries).map_err(errors::to_py)
    }

    /// Return the entries to apply next: committed and durable, but not applied.
    #[pyo3(signature = (max_size: "int | None" = None))]
    fn next_entries(&self, py: Python<'_>, max_size: Option<u64>) -> PyResult<Vec<Entry>> {
        self.read(py, |log| wrap_entries(log.next_entries(max_size).unwrap_or_default()))
    }

    /// Return the index of the first of these entries that the log does not have, or has with another term; 0 if it has
    /// all.
    fn find_conflict(&self, py: Python<'_>, entries: Many<Entry>) -> PyResult<u64> {
        let entries = messages::unwrap_entries(entries);
        self.read(py, |log| log.find_conflict(&entries))
    }

    /// Return the highest index up to `index` whose term is at most `term`, and that entry's term.
    #[pyo3(signature = (index: "int", term: "int"))]
    fn find_conflict_by_term(&self, py: Python<'_>, index: u64, term: u64) -> PyResult<(u64, Option<u64>)> {
        self.read(py, |log| log.find_conflict_by_term(index, term))
    }

    /// Return a snapshot for node `to` whose index is at least `request_index`.
    #[pyo3(signature = (request_index: "int" = 0, to: "int" = 0))]
    fn snapshot(&self, py: Python<'_>, request_index: u64, to: u64) -> PyResult<Snapshot> {
        self.read(py, |log| log.snapshot(request_index, to))?.map(Snapshot).map_err(errors::to_py)
    }

    /// Append entries, which replace all entries from the first one's index on. Returns the log's last index.
    fn append(&self, py: Python<'_>, entries: Many<Entry>) -> PyResult<u64> {
        let entries = messages::unwrap_entries(entries);
        check_contiguous(&entries)?;
        self.write(py, |log| log.append(&entries))
    }

    /// Append entries as a follower does, if the entry before them, at `index`, has this `term`, and update the commit
    /// index. Returns the first conflicting index, or 0, and the index of the last new entry. Returns None if the entry
    /// before them does not match.
    #[pyo3(signature = (index: "int", term: "int", committed: "int", entries))]
    fn maybe_append(
        &self,
        py: Python<'_>,
        index: u64,
        term: u64,
        committed: u64,
        entries: Many<Entry>,
    ) -> PyResult<Option<(u64, u64)>> {
        let entries = messages::unwrap_entries(entries);
        check_contiguous(&entries)?;
        self.write(py, |log| log.maybe_append(index, term, committed, &entries))
    }

    /// Set the commit index, if it is higher than before.
    #[pyo3(signature = (index: "int"))]
    fn commit_to(&self, py: Python<'_>, index: u64) -> PyResult<()> {
        self.write(py, |log| log.commit_to(index))
    }

    /// Commit the entries up to `index` if the entry there has this `term`. Returns whether the commit index has grown.
    #[pyo3(signature = (index: "int", term: "int"))]
    fn maybe_commit(&self, py: Python<'_>, index: u64, term: u64) -> PyResult<bool> {
        self.write(py, |log| log.maybe_commit(index, term))
    }

    /// Report that the entries up to `index` are durable, if the entry there still has this `term`. Returns whether
    /// `persisted` has grown.
    #[pyo3(signature = (index: "int", term: "int"))]
    fn maybe_persist(&self, py: Python<'_>, index: u64, term: u64) -> PyResult<bool> {
        self.write(py, |log| log.maybe_persist(index, term))
    }

    /// Report that a snapshot of this index is durable. Returns whether `persisted` has grown.
    #[pyo3(signature = (index: "int"))]
    fn maybe_persist_snapshot(&self, py: Python<'_>, index: u64) -> PyResult<bool> {
        self.write(py, |log| log.maybe_persist_snap(index))
    }

    /// Remove the unstable entries up to `index`, because the storage has them.
    #[pyo3(signature = (index: "int", term: "int"))]
    fn stable_entries(&self, py: Python<'_>, index: u64, term: u64) -> PyResult<()> {
        self.write(py, |log| log.stable_entries(index, term))
    }

    /// Remove the unstable snapshot, because the storage has it.
    #[pyo3(signature = (index: "int"))]
    fn stable_snapshot(&self, py: Python<'_>, index: u64) -> PyResult<()> {
        self.write(py, |log| log.stable_snap(index))
    }

    /// Replace the log with a snapshot.
    fn restore(&self, py: Python<'_>, snapshot: &Bound<'_, Snapshot>) -> PyResult<()> {
        self.write(py, |log| log.restore(snapshot.get().0.clone()))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.0)
    }
}

fn check_contiguous(entries: &[raft::eraftpb::Entry]) -> PyResult<()> {
    let first = entries.first().map_or(0, |entry| entry.index);
    if !messages::are_contiguous(entries, first) {
        return Err(PyValueError::new_err("the indexes of the entries must be consecutive"));
    }
    Ok(())
}

/// The entries and the snapshot that a node has not stored yet.
#[pyclass(frozen, eq, module = "aioraft.raw")]
#[derive(PartialEq)]
pub struct Unstable {
    /// The snapshot, which replaces all entries before `entries`; or None.
    #[pyo3(get)]
    snapshot: Option<Snapshot>,
    /// The entries, in order.
    #[pyo3(get)]
    entries: Vec<Entry>,
    /// The size of `entries` in bytes.
    #[pyo3(get)]
    entries_size: usize,
    /// Index of the first of `entries`, or of the next one to append.
    #[pyo3(get)]
    offset: u64,
}

#[pymethods]
impl Unstable {
    /// The fields that are not empty.
    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let fields = Fields::new(py).with("offset", self.offset)?.with("snapshot", self.snapshot.clone())?;
        fields.with("entries", self.entries.clone())?.shown("Unstable")
    }
}
