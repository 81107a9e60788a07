//! `OutcomeRecorder`: records the outcomes of one log's commands, and finds them for retries.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::copies::Copies;
use super::journal::{self, Contents, Journal};
use super::segment::{Record, Segment, decode_records};
use super::store::Store;
use crate::app_channel::AppliedCommand;
use crate::app_channel::capture::Capture;
use crate::bridge::convert::payload::to_bytes;
use crate::interrupts;
use crate::state::command::{Key, RequestDigest};
use crate::state::epoch;
use crate::state::key_outcomes::KeyOutcomes;

/// An applied command with an idempotency key.
#[derive(Clone, Copy, Debug)]
pub struct KeyedCall {
    key: Key,
    request: RequestDigest,
    /// Qualified.
    index: u64,
    timestamp_ns: u64,
}

impl KeyedCall {
    /// `None` if the command has no key.
    #[inline]
    pub fn of(applied: &AppliedCommand) -> Option<Self> {
        let command = &applied.command;
        Some(Self {
            key: command.key()?,
            request: command.request_digest().unwrap_or_default(),
            index: epoch::qualify(applied.index, applied.term),
            timestamp_ns: command.timestamp_ns(),
        })
    }
}

/// The fields of `aioraft._binding._wire._first_calls.FirstCall`.
pub type FirstCall<'py> = (u64, bool, Option<Bound<'py, PyBytes>>, Bound<'py, PyBytes>, Option<Bound<'py, PyBytes>>);

/// What `keep` returns: the encoded outcome, and the pickle of a result.
type Kept<'py> = (Option<Bound<'py, PyBytes>>, Option<Bound<'py, PyBytes>>);

#[derive(Default)]
struct Recorded {
    store: Store,
    copies: Copies,
    journal: Option<Journal>,
    /// The qualified index of the last command that was recorded since the start or the last restore.
    last_index: u64,
}

/// A segment's bytes in a snapshot that is being written.
struct SharedBytes(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The outcomes of one log's commands with an idempotency key. Any thread may use it. Private.
///
/// `keep` gets a result or an exception, and whether it is a result. It returns the encoded outcome and the pickle of
/// the result, or None for each that is not kept. Without `keep`, only the verdicts are kept.
///
/// `journal` is the directory for a state machine that stores its own state, through the entry `durable_index`. `warn`
/// gets the rest of a sentence about it, if it is damaged, and whenever writing there begins to fail. Raises OSError if it cannot be read.
#[pyclass(frozen, module = "aioraft._core")]
pub struct OutcomeRecorder {
    keep: Option<Py<PyAny>>,
    warn: Py<PyAny>,
    recorded: Mutex<Recorded>,
    /// [`Self::flush`] has nothing to do before this cluster time. So a log without keys takes no lock.
    flush_due_ns: AtomicU64,
    is_failing: AtomicBool,
}

#[pymethods]
impl OutcomeRecorder {
    #[new]
    #[pyo3(signature = (*, keep: "object", journal: "str | None", durable_index: "int", warn: "object"))]
    fn new(
        py: Python<'_>,
        keep: Option<Py<PyAny>>,
        journal: Option<PathBuf>,
        durable_index: u64,
        warn: Py<PyAny>,
    ) -> PyResult<Self> {
        let mut journal = journal.map(Journal::new);
        let Contents { store, is_damaged } = match &mut journal {
            Some(journal) => py.detach(|| journal.read(durable_index))?,
            None => Contents::default(),
        };
        if is_damaged {
            let consequence = "so this node does not know the outcomes of some earlier calls with an idempotency key";
            warn.call1(py, (format!("has an incomplete or damaged file, as after a power failure, {consequence}"),))?;
        }
        let recorded = Mutex::new(Recorded { store, journal, ..Recorded::default() });
        let recorder =
            Self { keep, warn, recorded, flush_due_ns: AtomicU64::new(0), is_failing: AtomicBool::new(false) };
        // What was dropped must be gone from the files before the state machine passes its index.
        recorder.flush(py, 0)?;
        Ok(recorder)
    }
}

impl OutcomeRecorder {
    /// Whether results and exceptions are kept, and not only verdicts.
    pub fn keeps_outcomes(&self) -> bool {
        self.keep.is_some()
    }

    /// Whether the state machine has recorded this command itself, before its commit.
    pub fn has_recorded(&self, call: &KeyedCall) -> bool {
        call.index <= self.recorded.lock().last_index
    }

    /// Records the result or exception of a command. If encoding that fails, the verdict is still recorded.
    pub fn record(&self, call: &KeyedCall, outcome: &Bound<'_, PyAny>, is_accepted: bool) -> PyResult<()> {
        let py = outcome.py();
        let kept: PyResult<Kept<'_>> = match &self.keep {
            Some(keep) => interrupts::retry(py, || keep.bind(py).call1((outcome, is_accepted))?.extract()),
            None => Ok((None, None)),
        };
        let (encoded, pickle) = kept.as_ref().map_or((&None, &None), |(encoded, pickle)| (encoded, pickle));
        let KeyedCall { key, request, index, timestamp_ns } = *call;
        let expiry_ns = timestamp_ns.saturating_add(key.ttl_ns);
        let outcome = encoded.as_ref().map_or(&[][..], PyBytesMethods::as_bytes);
        let mut recorded = self.recorded.lock();
        recorded.store.insert(&Record { key: key.digest, index, expiry_ns, request, is_accepted, outcome }, key.ttl_ns);
        if let Some(pickle) = pickle {
            recorded.copies.insert(index, expiry_ns, pickle.as_bytes());
        }
        recorded.last_index = index;
        self.flush_due_ns.store(0, Ordering::Relaxed);
        drop(recorded);
        kept.map(drop)
    }

    /// Drops what has expired at this cluster time, and writes the journal.
    #[inline]
    pub fn flush(&self, py: Python<'_>, now_ns: u64) -> PyResult<()> {
        if now_ns < self.flush_due_ns.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut recorded = self.recorded.lock();
        let Recorded { store, copies, journal, .. } = &mut *recorded;
        store.expire(now_ns);
        copies.expire(now_ns);
        let written = journal.as_mut().map_or(Ok(()), |journal| journal.write(store));
        self.flush_due_ns.store(store.next_expiry_ns(), Ordering::Relaxed);
        drop(recorded);
        self.report(py, written)
    }

    /// Makes the journal survive a power failure, as far as it is written. This blocks.
    pub fn sync(&self, py: Python<'_>) -> PyResult<()> {
        let paths = self.recorded.lock().journal.as_mut().map(Journal::take_unsynced).unwrap_or_default();
        if paths.is_empty() {
            return Ok(());
        }
        self.report(py, py.detach(|| journal::sync(&paths)))
    }

    /// Finds the first command with a key, as [`Store::find`] does.
    pub fn find<'py>(
        &self,
        py: Python<'py>,
        key: u128,
        duplicate: u64,
        now_ns: u64,
    ) -> PyResult<Option<FirstCall<'py>>> {
        let recorded = self.recorded.lock();
        let Some(record) = recorded.store.find(key, duplicate, now_ns) else { return Ok(None) };
        let Record { index, is_accepted, request, .. } = record;
        let outcome = (!record.outcome.is_empty()).then(|| record.outcome.to_vec());
        let pickle = recorded.copies.get(index).map(<[u8]>::to_vec);
        drop(recorded);
        let convert = |bytes: Option<Vec<u8>>| bytes.map(|bytes| to_bytes(py, &bytes)).transpose();
        Ok(Some((index, is_accepted, convert(outcome)?, to_bytes(py, &request)?, convert(pickle)?)))
    }

    /// Adds the records to the head of a snapshot, without copying them.
    pub fn append_to(&self, capture: &dyn Capture) {
        for segment in self.recorded.lock().store.segments().values() {
            capture.append_extra_meta(Box::new(KeyOutcomes::segment_prefix(segment.bytes().len())));
            capture.append_extra_meta(Box::new(SharedBytes(Arc::clone(segment.bytes()))));
        }
    }

    /// Replaces the records by those of the snapshot with this encoded state, and writes the journal.
    pub fn restore(&self, py: Python<'_>, meta: &[u8]) -> PyResult<()> {
        let segments = KeyOutcomes::of_snapshot(meta).segments.into_iter();
        let mut recorded = self.recorded.lock();
        recorded.store.replace(segments.map(|bytes| Segment::sealed(decode_records(&bytes))));
        recorded.copies = Copies::default();
        recorded.last_index = 0;
        self.flush_due_ns.store(0, Ordering::Relaxed);
        drop(recorded);
        self.flush(py, 0)
    }

    /// Passes the first of a series of failures to `warn`.
    fn report(&self, py: Python<'_>, result: io::Result<()>) -> PyResult<()> {
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match result {
            Err(error) if !was_failing => {
                self.warn.call1(py, (format!("cannot be written, so this node tries again later: {error}"),)).map(drop)
            }
            _ => Ok(()),
        }
    }
}
