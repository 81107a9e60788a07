//! Lets Python check a replay (rule E2), and stores an operator's orders for one. `_restart_replay_check.py` has the digests,
//! and decides when they are stored. Also passes the events of a run to `_apply_failures.py`, which remembers where
//! `apply` has raised, to the comparison of the replicas, and to the consistency checks of a database.
//!
//! A *check* is a stored set of digests of the state at one index. After a restart, the replay must reach the same
//! state there before the node shows it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use pyo3::PyTraverseError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};

use super::{ApplyFailed, ApplyOutcome, BATCH};
use crate::app_channel::AppliedCommand;
use crate::bridge::convert::errors::RaftError;
use crate::driver::replay::{Order, store_order};
use crate::engine::apply::replay_record::{ReplayRecord, Stop};
use crate::ids::{GroupId, MAIN_LOG, NodeId};

/// How much of a long text or `bytes` counts for the digest of a result, besides its length.
const DIGESTED_BYTES_MAX: usize = 64;

/// Of a longer container, only the length counts.
const DIGESTED_ITEMS_MAX: usize = 8;

/// The part of a `DriverHandle` that serves its `ReplayCheck` in Python. Only the event
/// loop's thread uses it.
#[derive(Default)]
pub struct Replay {
    /// The `ReplayCheck`; `None` if the application has none.
    check: Option<Py<PyAny>>,
    /// Whether that needs `results`.
    checks_results: bool,
    /// The `StateComparison`.
    comparison: Option<Py<PyAny>>,
    /// The `ApplyFailures`; `None` unless the application has a state machine of its own.
    raised: Option<Py<PyAny>>,
    /// The `RowChecks`; `None` unless the state machine has a database.
    row_checks: Option<Py<PyAny>>,
    /// The index at which the replay is checked; 0 if it is not, or has passed.
    pending: AtomicU64,
    /// The application has stopped or stalled at one of these entries in its last run. Both are 0 if it has not.
    first_suspect: AtomicU64,
    last_suspect: AtomicU64,
    /// The sum of a digest of each entry's result or exception, with its index.
    results: AtomicU64,
    /// Whether Python knows that the state has changed since it last stored a check.
    is_change_reported: AtomicBool,
}

impl Replay {
    pub(super) fn new(
        check: Option<Py<PyAny>>,
        checks_results: bool,
        comparison: Option<Py<PyAny>>,
        raised: Option<Py<PyAny>>,
        row_checks: Option<Py<PyAny>>,
    ) -> Self {
        Self { check, checks_results, comparison, raised, row_checks, ..Self::default() }
    }

    /// Whether the state must not be shown yet.
    pub fn is_pending(&self) -> bool {
        self.pending.load(Relaxed) != 0
    }

    /// How many of `entries` the next call of `apply_batch` may get. If it raises or stalls, the entry at fault may be
    /// unknown. So the next run applies that batch one entry at a time.
    pub fn batch_len(&self, entries: &[AppliedCommand]) -> usize {
        let most = entries.len().min(BATCH);
        let suspects = self.first_suspect.load(Relaxed)..=self.last_suspect.load(Relaxed);
        if entries.first().is_none_or(|first| first.index > *suspects.end()) {
            return most;
        }
        let first_suspect = entries[..most].iter().position(|applied| suspects.contains(&applied.index));
        // The batch ends before the first suspect entry. If it begins with one, it has only that entry.
        first_suspect.map_or(most, |position| position.max(1))
    }

    /// Starts a run with what the node has stored about the last one (`Completion::Replay`): its check, and the entries
    /// at which the application has stopped. `record.source` is the node whose state an operator has ordered this one
    /// to take, and `snapshot` the index of the snapshot with which the run begins. Both are 0 for none.
    pub fn begin(&self, py: Python<'_>, record: ReplayRecord, snapshot: u64) -> Result<(), ApplyFailed> {
        let ReplayRecord { check, stop, source, is_in_doubt, memos, .. } = record;
        let suspects = stop.filter(|stop| !stop.is_check).map_or(0..=0, |stop| stop.suspects());
        self.first_suspect.store(*suspects.start(), Relaxed);
        self.last_suspect.store(*suspects.end(), Relaxed);
        let (index, digests) = check.map_or((0, Vec::new()), |check| (check.index, check.digests));
        // A node that takes another's state gets no entry before it, so any index makes it wait for that.
        let index = if source == 0 { index } else { index.max(1) };
        self.pending.store(if self.check.is_some() { index } else { 0 }, Relaxed);
        call(py, &self.comparison, "begin", (&memos,))?;
        call(py, &self.raised, "begin", (&memos, snapshot, source))?;
        call(py, &self.row_checks, "begin", (&memos,))?;
        call(py, &self.check, "begin", (index, PyBytes::new(py, &digests), source, is_in_doubt, &memos, snapshot))
            .map(drop)
    }

    /// The user's `apply` has raised `error` for the entry at `index`, and was not called through its wrapper. Without
    /// an error, the entry is an upgrade that has failed.
    pub fn on_raised(&self, py: Python<'_>, index: u64, error: Option<&PyErr>) -> Result<(), ApplyFailed> {
        call(py, &self.raised, "add", (index, error.map(|error| error.value(py)))).map(drop)
    }

    /// Adds the outcome of the entry at `index` to the digest of the results. `is_of_batch` says that later entries may
    /// be applied already. Of an exception, only the name of its class counts.
    #[inline]
    pub fn add(&self, py: Python<'_>, index: u64, outcome: &ApplyOutcome<'_>, is_of_batch: bool) {
        let digest = match outcome {
            _ if !self.checks_results => return,
            Ok(value) if value.is_none() => return,
            Ok(value) => digest_of_scalar(value).unwrap_or_else(|| digest_of_container(value, is_of_batch)),
            Err(error) => error.get_type(py).name().ok().and_then(|name| digest_of_scalar(&name)).unwrap_or(0),
        };
        self.results.store(self.results.load(Relaxed).wrapping_add(mix(mix(index) ^ digest)), Relaxed);
    }

    /// Tells the `ReplayCheck` that the state may have changed, at most once until the next `take_results`.
    pub fn report_change(&self, py: Python<'_>) -> Result<(), ApplyFailed> {
        match self.is_change_reported.swap(true, Relaxed) {
            true => Ok(()),
            false => call(py, &self.check, "on_change", ()).map(drop),
        }
    }

    /// Returns the digest of the results so far, for a check. The next change is reported again.
    pub fn take_results(&self) -> u64 {
        self.is_change_reported.store(false, Relaxed);
        self.results.load(Relaxed)
    }

    /// The application has applied everything through `index`. Fails if it should have another state there.
    pub fn verify(&self, py: Python<'_>, index: u64) -> Result<(), ApplyFailed> {
        if !self.is_pending() || index < self.pending.load(Relaxed) {
            return Ok(());
        }
        let verdict = call(py, &self.check, "verify", (self.results.load(Relaxed),))?;
        if let Some((reason, advice)) = verdict.and_then(|verdict| verdict.extract::<(String, String)>().ok()) {
            let message = format!("{reason}. {advice}");
            return Err(ApplyFailed {
                message,
                cause: None,
                stop: Some(Box::new(Stop { index, is_check: true, reason, batch_end: 0 })),
            });
        }
        self.pending.store(0, Relaxed);
        Ok(())
    }

    /// A snapshot is taken at `index`: a replay may begin there.
    pub fn on_capture(&self, py: Python<'_>, index: u64) -> Result<(), ApplyFailed> {
        call(py, &self.comparison, "on_capture", (index,))?;
        call(py, &self.raised, "on_capture", (index,))?;
        call(py, &self.check, "on_capture", (index, self.results.load(Relaxed))).map(drop)
    }

    /// The snapshot at `index` was restored. If it is not older than the check, nothing is replayed. Fails if a test
    /// finds that the snapshot has lost a part of the state. `source` is the peer that has sent it, or 0.
    pub fn on_restore(&self, py: Python<'_>, index: u64, source: u64) -> Result<(), ApplyFailed> {
        if index >= self.pending.load(Relaxed) {
            self.pending.store(0, Relaxed);
        }
        call(py, &self.raised, "on_restore", (index, source))?;
        call(py, &self.row_checks, "on_restore", ())?;
        call(py, &self.comparison, "on_restore", (index, source))?;
        let verdict = call(py, &self.check, "on_restore", (index, self.results.load(Relaxed)))?;
        match verdict.and_then(|verdict| verdict.extract::<String>().ok()) {
            Some(message) => Err(ApplyFailed { message, cause: None, stop: None }),
            None => Ok(()),
        }
    }

    /// For the garbage collector.
    pub fn traverse(&self, visit: &pyo3::PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(self.check.as_ref())?;
        visit.call(self.comparison.as_ref())?;
        visit.call(self.row_checks.as_ref())?;
        visit.call(self.raised.as_ref())
    }
}

/// Calls a method of `target`, if there is one.
fn call<'py>(
    py: Python<'py>,
    target: &Option<Py<PyAny>>,
    method: &str,
    arguments: impl pyo3::call::PyCallArgs<'py>,
) -> Result<Option<Bound<'py, PyAny>>, ApplyFailed> {
    let returned = target.as_ref().map(|target| target.bind(py).call_method1(method, arguments));
    returned.transpose().map_err(|cause| {
        let message =
            "the state could not be checked, so it is not used any more: see the cause, and start the node again";
        ApplyFailed { message: message.into(), cause: Some(cause), stop: None }
    })
}

/// A digest of a number, a text or `bytes`, which is the same in every process and release, and takes nanoseconds.
fn digest_of_scalar(value: &Bound<'_, PyAny>) -> Option<u64> {
    let of_bytes = |bytes: &[u8]| {
        let start = &bytes[..bytes.len().min(DIGESTED_BYTES_MAX)];
        u64::from(crc32fast::hash(start)) << 32 | bytes.len() as u64
    };
    // A restore may turn an `int` into a `float`, so equal numbers have equal digests.
    if let Ok(number) = value.cast::<PyInt>() {
        number.extract::<i64>().ok().map(|number| (number as f64).to_bits())
    } else if let Ok(bytes) = value.cast::<PyBytes>() {
        Some(of_bytes(bytes.as_bytes()))
    } else if let Ok(text) = value.cast::<PyString>() {
        text.to_str().ok().map(|text| of_bytes(text.as_bytes()))
    } else {
        value.cast::<PyFloat>().ok().map(|number| number.value().to_bits())
    }
}

/// A digest of the scalars in a tuple or list, or among the values of a dict; 0 for other types. Their order does not
/// count: it may come from a set, or change with a restore.
///
/// A list or dict may be a part of the state. After a batch it then shows later entries, and a replay has other batches.
fn digest_of_container(value: &Bound<'_, PyAny>, is_of_batch: bool) -> u64 {
    fn sum<'py>(items: impl ExactSizeIterator<Item = Bound<'py, PyAny>>) -> u64 {
        let len = items.len();
        let digests = items.take(if len > DIGESTED_ITEMS_MAX { 0 } else { len }).filter_map(|it| digest_of_scalar(&it));
        digests.map(mix).fold(len as u64, u64::wrapping_add)
    }
    if is_of_batch {
        // A restore may turn a tuple into a list, so neither counts.
        0
    } else if let Ok(tuple) = value.cast::<PyTuple>() {
        sum(tuple.iter())
    } else if let Ok(list) = value.cast::<PyList>() {
        sum(list.iter())
    } else {
        value.cast::<PyDict>().map_or(0, |dict| sum(dict.iter().map(|(_, value)| value)))
    }
}

/// The finaliser of SplitMix64: each bit of the result depends on all bits of `word`.
fn mix(word: u64) -> u64 {
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

/// Store an order for the next replay of these groups in a data directory; None is the main log. With `skip`, the node
/// skips that entry. With `source`, it takes the state of that node. With neither, it accepts the result of its replay.
/// Private: use `aioraft replay`.
///
/// Releases the GIL. Raises RaftError if it cannot be done; nothing has changed then.
#[pyfunction]
#[pyo3(signature = (
    data_dir: "str", groups: "list[int | None]", *, skip: "int | None" = None, source: "int | None" = None
))]
pub fn order_replay(
    py: Python<'_>,
    data_dir: PathBuf,
    groups: Vec<Option<GroupId>>,
    skip: Option<u64>,
    source: Option<NodeId>,
) -> PyResult<()> {
    let groups = groups.into_iter().map(|group| group.unwrap_or(MAIN_LOG)).collect::<Vec<_>>();
    let order = skip.map(Order::Skip).or(source.map(Order::TakeState)).unwrap_or(Order::Accept);
    py.detach(|| store_order(&data_dir, &groups, order)).map_err(|error| RaftError::new_err(error.to_string()))
}
