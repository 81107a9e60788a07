//! `Ready` and `LightReady`, the work that a node has for its caller, and the values in them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

use super::enums::{Member, StateRole};
use super::errors::ConsumedError;
use super::fields::{Fields, unless_consumed, value_class};
use super::messages::{Entry, HardState, Message, Snapshot};
use super::progress::Progress;
use crate::hints::{Bytes, Many, TupleOf};

/// The leader and this node's role. They need not be stored.
#[pyclass(frozen, module = "aioraft.raw", from_py_object)]
#[derive(Clone, PartialEq)]
pub struct SoftState {
    /// The leader's ID, or 0 if it is unknown.
    #[pyo3(get)]
    leader_id: u64,
    /// This node's role.
    #[pyo3(get)]
    raft_state: Member<StateRole>,
}

impl From<&raft::SoftState> for SoftState {
    fn from(state: &raft::SoftState) -> Self {
        Self { leader_id: state.leader_id, raft_state: state.raft_state.into() }
    }
}

impl SoftState {
    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Fields<'py>> {
        Fields::new(py).with("leader_id", self.leader_id)?.with("raft_state", self.raft_state)
    }
}

value_class! {
    SoftState {
        #[new]
        #[pyo3(signature = (*, leader_id = 0, raft_state = None))]
        fn new(leader_id: u64, raft_state: Option<Member<StateRole>>) -> Self {
            Self { leader_id, raft_state: raft_state.unwrap_or_else(Member::first) }
        }

        /// The hash of all fields.
        fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
            self.fields(py)?.hash()
        }
    }
}

/// The answer to `RawNode.read_index`. Once `index` is applied, the node's state includes everything that was committed
/// before that call (section 8 of the Raft paper).
#[pyclass(frozen, module = "aioraft.raw", from_py_object)]
#[derive(Clone)]
pub struct ReadState(pub raft::ReadState);

impl ReadState {
    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Fields<'py>> {
        Fields::new(py).with("index", self.0.index)?.with("request_ctx", self.request_ctx())
    }
}

value_class! {
    ReadState {
        #[new]
        #[pyo3(signature = (*, index = 0, request_ctx = None))]
        fn new(index: u64, request_ctx: Option<Bytes<'_>>) -> Self {
            Self(raft::ReadState { index, request_ctx: request_ctx.unwrap_or_default().0.into_owned() })
        }

        /// The hash of all fields.
        fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
            self.fields(py)?.hash()
        }

        /// The index that must be applied before the read.
        #[getter]
        fn index(&self) -> u64 {
            self.0.index
        }

        /// The context that was passed to `read_index`.
        #[getter]
        fn request_ctx(&self) -> Bytes<'_> {
            Bytes(Cow::Borrowed(&self.0.request_ctx))
        }
    }
}

/// The status of a node.
#[pyclass(frozen, eq, module = "aioraft.raw")]
#[derive(PartialEq)]
pub struct Status {
    /// The node's id.
    #[pyo3(get)]
    id: u64,
    /// The term, vote and commit index.
    #[pyo3(get)]
    hard_state: HardState,
    /// The leader and the node's role.
    #[pyo3(get)]
    soft_state: SoftState,
    /// The highest index that the application has reported as applied.
    #[pyo3(get)]
    applied: u64,
    /// The progress of each member if this node leads, or None.
    #[pyo3(get)]
    progress: Option<BTreeMap<u64, Progress>>,
}

impl From<raft::Status<'_>> for Status {
    fn from(status: raft::Status<'_>) -> Self {
        let progress =
            status.progress.map(|tracker| tracker.iter().map(|(id, one)| (*id, Progress(one.clone()))).collect());
        Self {
            id: status.id,
            hard_state: HardState(status.hs),
            soft_state: SoftState::from(&status.ss),
            applied: status.applied,
            progress,
        }
    }
}

#[pymethods]
impl Status {
    /// The fields that are not empty.
    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let fields = Fields::new(py).with("id", self.id)?.with("hard_state", self.hard_state.clone())?;
        let fields = fields.with("soft_state", self.soft_state.clone())?.with("applied", self.applied)?;
        fields.with("progress", self.progress.clone())?.shown("Status")
    }
}

fn entries(py: Python<'_>, entries: Vec<raft::eraftpb::Entry>) -> PyResult<TupleOf<Entry>> {
    TupleOf::new(py, entries.into_iter().map(Entry))
}

fn messages(py: Python<'_>, messages: Vec<raft::eraftpb::Message>) -> PyResult<TupleOf<Message>> {
    TupleOf::new(py, messages.into_iter().map(Message))
}

fn tuple_of<'py, T: IntoPyObject<'py>>(py: Python<'py>, items: Option<Many<T>>) -> PyResult<TupleOf<T>> {
    TupleOf::new(py, items.map_or_else(Vec::new, |items| items.0).into_iter())
}

/// The further work that `RawNode.advance` and `RawNode.advance_append` return.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct LightReady {
    /// The new commit index, or None. Store it with the hard state before you apply more entries: a node cannot restart
    /// if it has applied entries after its stored commit index.
    #[pyo3(get)]
    commit_index: Option<u64>,
    committed_entries: TupleOf<Entry>,
    messages: TupleOf<Message>,
}

impl LightReady {
    /// Moves everything out of raft-rs' value.
    pub fn from_raft(py: Python<'_>, mut light: raft::LightReady) -> PyResult<Self> {
        Ok(Self {
            commit_index: light.commit_index(),
            committed_entries: entries(py, light.take_committed_entries())?,
            messages: messages(py, light.take_messages())?,
        })
    }

    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Fields<'py>> {
        let fields = Fields::new(py).with("commit_index", self.commit_index)?;
        fields.with("committed_entries", self.committed_entries(py))?.with("messages", self.messages(py))
    }
}

value_class! {
    LightReady {
        #[new]
        #[pyo3(signature = (*, commit_index = None, committed_entries = None, messages = None))]
        fn new(
            py: Python<'_>,
            commit_index: Option<u64>,
            committed_entries: Option<Many<Entry>>,
            messages: Option<Many<Message>>,
        ) -> PyResult<Self> {
            Ok(Self {
                commit_index: commit_index.filter(|index| *index > 0),
                committed_entries: tuple_of(py, committed_entries)?,
                messages: tuple_of(py, messages)?,
            })
        }

        /// The hash of all fields.
        fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
            self.fields(py)?.hash()
        }

        /// Entries to apply in this order, after those of the `Ready`.
        #[getter]
        fn committed_entries(&self, py: Python<'_>) -> TupleOf<Entry> {
            self.committed_entries.clone_ref(py)
        }

        /// Messages to send.
        #[getter]
        fn messages(&self, py: Python<'_>) -> TupleOf<Message> {
            self.messages.clone_ref(py)
        }
    }
}

struct Content {
    /// The value for raft-rs' `advance`; `None` in a `Ready` that Python has created.
    inner: Option<raft::Ready>,
    number: u64,
    soft_state: Option<SoftState>,
    hard_state: Option<HardState>,
    entries: TupleOf<Entry>,
    committed_entries: TupleOf<Entry>,
    messages: TupleOf<Message>,
    persisted_messages: TupleOf<Message>,
    read_states: TupleOf<ReadState>,
    snapshot: Option<Py<Snapshot>>,
    must_sync: bool,
}

/// The work that a node has for you. Do it in this order: send `messages`; store `snapshot`, `entries` and
/// `hard_state`, synced if `must_sync`; send `persisted_messages`; apply `committed_entries`; pass the `Ready` to
/// `RawNode.advance`. After that, its attributes raise `ConsumedError`; values that you have read before stay valid. A
/// `Ready` that you create or copy is only for reading: no node accepts it.
#[pyclass(module = "aioraft.raw")]
pub struct Ready {
    content: Option<Content>,
    /// Identifies the `RawNode` object that has created this; 0 if none has.
    node: u64,
    /// The index that the storage must have reached before `advance`.
    pub last_index: Option<u64>,
}

impl Ready {
    /// Moves everything out of raft-rs' value.
    pub fn from_raft(py: Python<'_>, mut ready: raft::Ready, node: u64) -> PyResult<Self> {
        let snapshot = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty());
        let last_entry = ready.entries().last().map(|entry| entry.index);
        let last_index = last_entry.or(snapshot.map(|snapshot| snapshot.get_metadata().index));
        let snapshot = snapshot.map(|snapshot| Py::new(py, Snapshot(snapshot.clone()))).transpose()?;
        let read_states = ready.take_read_states().into_iter().map(ReadState);
        let content = Content {
            number: ready.number(),
            soft_state: ready.ss().map(SoftState::from),
            hard_state: ready.hs().cloned().map(HardState),
            read_states: TupleOf::new(py, read_states)?,
            entries: entries(py, ready.take_entries())?,
            committed_entries: entries(py, ready.take_committed_entries())?,
            messages: messages(py, ready.take_messages())?,
            persisted_messages: messages(py, ready.take_persisted_messages())?,
            snapshot,
            must_sync: ready.must_sync(),
            inner: Some(ready),
        };
        Ok(Self { content: Some(content), node, last_index })
    }

    /// The `RawNode` object that has created this, and the `Ready`'s number.
    pub fn origin(&self) -> PyResult<(u64, u64)> {
        Ok((self.node, self.content()?.number))
    }

    /// Takes the value for raft-rs. This works once.
    pub fn take(&mut self) -> PyResult<raft::Ready> {
        self.content.take().and_then(|content| content.inner).ok_or_else(consumed_error)
    }

    fn content(&self) -> PyResult<&Content> {
        self.content.as_ref().ok_or_else(consumed_error)
    }

    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Fields<'py>> {
        let fields = Fields::new(py).with("number", self.number()?)?.with("soft_state", self.soft_state()?)?;
        let fields = fields.with("hard_state", self.hard_state()?)?.with("read_states", self.read_states(py)?)?;
        let fields = fields.with("entries", self.entries(py)?)?.with("snapshot", self.snapshot(py)?)?;
        let fields = fields.with("committed_entries", self.committed_entries(py)?)?;
        let fields = fields.with("messages", self.messages(py)?)?;
        let fields = fields.with("persisted_messages", self.persisted_messages(py)?)?;
        fields.with("must_sync", self.must_sync()?)
    }
}

fn consumed_error() -> PyErr {
    ConsumedError::new_err("this Ready was passed back to its node: read its attributes before that")
}

value_class! {
    Ready {
        #[new]
        #[pyo3(signature = (*, number = 0, soft_state = None, hard_state = None, read_states = None, entries = None,
                            snapshot = None, committed_entries = None, messages = None, persisted_messages = None,
                            must_sync = false))]
        #[allow(clippy::too_many_arguments)]
        fn new(
            py: Python<'_>,
            number: u64,
            soft_state: Option<SoftState>,
            hard_state: Option<HardState>,
            read_states: Option<Many<ReadState>>,
            entries: Option<Many<Entry>>,
            snapshot: Option<Py<Snapshot>>,
            committed_entries: Option<Many<Entry>>,
            messages: Option<Many<Message>>,
            persisted_messages: Option<Many<Message>>,
            must_sync: bool,
        ) -> PyResult<Self> {
            let content = Content {
                inner: None,
                number,
                soft_state,
                hard_state,
                entries: tuple_of(py, entries)?,
                committed_entries: tuple_of(py, committed_entries)?,
                messages: tuple_of(py, messages)?,
                persisted_messages: tuple_of(py, persisted_messages)?,
                read_states: tuple_of(py, read_states)?,
                snapshot,
                must_sync,
            };
            Ok(Self { content: Some(content), node: 0, last_index: None })
        }

        /// The sequence number of this `Ready`, for `RawNode.on_persist_ready`.
        #[getter]
        fn number(&self) -> PyResult<u64> {
            Ok(self.content()?.number)
        }

        /// The leader and this node's role if they have changed, or None.
        #[getter]
        fn soft_state(&self) -> PyResult<Option<SoftState>> {
            Ok(self.content()?.soft_state.clone())
        }

        /// The hard state if it has changed, or None. Store it before you send `persisted_messages`.
        #[getter]
        fn hard_state(&self) -> PyResult<Option<HardState>> {
            Ok(self.content()?.hard_state.clone())
        }

        /// Answers to `RawNode.read_index`.
        #[getter]
        fn read_states(&self, py: Python<'_>) -> PyResult<TupleOf<ReadState>> {
            Ok(self.content()?.read_states.clone_ref(py))
        }

        /// Entries to store. They replace all entries from the first one's index on.
        #[getter]
        fn entries(&self, py: Python<'_>) -> PyResult<TupleOf<Entry>> {
            Ok(self.content()?.entries.clone_ref(py))
        }

        /// A snapshot to store and to restore, or None. It replaces the log and the application's state.
        #[getter]
        fn snapshot(&self, py: Python<'_>) -> PyResult<Option<Py<Snapshot>>> {
            Ok(self.content()?.snapshot.as_ref().map(|snapshot| snapshot.clone_ref(py)))
        }

        /// Entries to apply in this order.
        #[getter]
        fn committed_entries(&self, py: Python<'_>) -> PyResult<TupleOf<Entry>> {
            Ok(self.content()?.committed_entries.clone_ref(py))
        }

        /// Messages to send immediately. A leader's messages may be sent while it writes its log (section 10.2.1 of
        /// Ongaro's thesis).
        #[getter]
        fn messages(&self, py: Python<'_>) -> PyResult<TupleOf<Message>> {
            Ok(self.content()?.messages.clone_ref(py))
        }

        /// Messages to send after the hard state, the entries and the snapshot are stored.
        #[getter]
        fn persisted_messages(&self, py: Python<'_>) -> PyResult<TupleOf<Message>> {
            Ok(self.content()?.persisted_messages.clone_ref(py))
        }

        /// Whether the stored data must be synced to the disk.
        #[getter]
        fn must_sync(&self) -> PyResult<bool> {
            Ok(self.content()?.must_sync)
        }
    }
}
