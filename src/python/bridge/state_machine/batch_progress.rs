//! Follows a state machine through one call of `apply_batch`, so that a failure, a stall or a slow command is attributed
//! to the right entry (rules E4, H4).
//!
//! The call is found through a thread-local, because a state machine has no reference to its node.

use std::cell::RefCell;

use pyo3::prelude::*;
use pyo3::types::PyIterator;

use super::entry::Entry;
use crate::app_channel::{Activity, Work};
use crate::bridge::logging::slow_commands::SlowCommand;
use crate::bridge::process::clock::now_ns;

thread_local! {
    static RUNNING: RefCell<Option<Batch>> = const { RefCell::new(None) };
}

/// A call of `apply_batch` that is in progress.
struct Batch {
    /// Where the node reads what the state machine is working on, to detect a stall.
    activity: Activity,
    first: u64,
    last: u64,
    /// The highest index that the state machine has iterated to.
    reached: u64,
    /// The entry that is known to be running, and when it began.
    current: Option<(u64, u64)>,
    /// The slow entries so far; `None` unless the state machine marks its entries exactly.
    slow: Option<Vec<SlowCommand>>,
}

impl Batch {
    /// Ends the current entry, and begins the one at `next`.
    fn mark(&mut self, next: Option<u64>) {
        let now_ns = now_ns();
        let slow = self.slow.get_or_insert_default();
        if let Some((index, begun_ns)) = self.current {
            slow.extend(SlowCommand::if_slow(index, index, begun_ns, now_ns));
        }
        self.current = next.map(|index| (index, now_ns));
        self.activity.begin(next.map_or(Work::Entries { first: self.first, last: self.last }, Work::entry));
    }

    /// Only a new entry is progress: an endless loop may iterate over the batch again and again.
    fn reach(&mut self, index: u64) {
        if index > self.reached {
            self.reached = index;
            self.activity.advance();
        }
    }
}

/// Makes a batch the running one of this thread, until it is dropped.
pub struct BatchScope {
    /// The batch of another node, whose state machine runs this node's event loop.
    outer: Option<Batch>,
}

impl BatchScope {
    /// The state machine is about to get the entries from index `first` through `last`.
    pub fn enter(activity: &Activity, first: u64, last: u64) -> Self {
        let batch = Batch { activity: activity.clone(), first, last, reached: 0, current: None, slow: None };
        Self { outer: RUNNING.replace(Some(batch)) }
    }

    /// Returns the slow entries; `None` if only the duration of the whole batch is known.
    pub fn finish(self) -> Option<Vec<SlowCommand>> {
        RUNNING.take()?.slow
    }
}

impl Drop for BatchScope {
    fn drop(&mut self) {
        RUNNING.set(self.outer.take());
    }
}

/// The index of the entry that the running batch has begun and not ended, if that is known.
pub fn current_entry() -> Option<u64> {
    RUNNING.with_borrow(|batch| batch.as_ref()?.current.map(|(index, _)| index))
}

/// An iterator over the entries of `apply_batch`, which reports each one to the node as progress. Private.
///
/// With `is_exact`, the caller applies each entry before it takes the next, and calls `stop` if it leaves its loop
/// early. An exception or a stall is then attributed to that entry. Outside of a node, it only iterates.
#[pyclass(frozen, module = "aioraft._core")]
pub struct TrackedEntries {
    entries: Py<PyIterator>,
    is_exact: bool,
}

impl TrackedEntries {
    /// Tells the running batch that the state machine has taken the entry at `index`. `None`, or an index outside of
    /// the batch, means that no single entry is running.
    fn report(&self, index: Option<u64>) {
        RUNNING.with_borrow_mut(|batch| {
            let Some(batch) = batch else { return };
            match index.filter(|index| (batch.first..=batch.last).contains(index)) {
                index if self.is_exact => batch.mark(index),
                Some(index) => batch.reach(index),
                None => {}
            }
        });
    }
}

#[pymethods]
impl TrackedEntries {
    #[new]
    #[pyo3(signature = (entries: "object", is_exact: "bool" = true))]
    fn new(entries: &Bound<'_, PyAny>, is_exact: bool) -> PyResult<Self> {
        Ok(Self { entries: entries.try_iter()?.unbind(), is_exact })
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        // The application may have replaced items of its list, and its tests may pass mocks.
        let item = self.entries.bind(py).clone().next().transpose()?;
        self.report(item.as_ref().and_then(|item| Some(item.cast_exact::<Entry>().ok()?.get().plain_index())));
        Ok(item)
    }

    /// The code that follows belongs to no single entry.
    fn stop(&self) {
        self.report(None);
    }
}
