//! `RawNode`: a raft-rs node for Python.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::{PyTraverseError, PyVisit};
use raft::Storage as _;

use super::config;
use super::enums::{Member, SnapshotStatus};
use super::errors::{self, ConfChangeError, PanickedError, RawError};
use super::logging::logger;
use super::messages::{ConfChange, ConfChangeV2, ConfState, Message, Snapshot, sorted_conf_state};
use super::panics::catch_panic;
use super::ready::{LightReady, Ready, Status};
use super::storage::{EntriesContext, StorageAdapter};
use super::view::Raft;
use crate::hints::{Bytes, RawConfig, RawStorage};
use crate::interrupts;

fn panicked_error(text: String, cause: Option<PyErr>) -> PyErr {
    let error = PanickedError::new_err(text);
    Python::attach(|py| error.set_cause(py, cause));
    error
}

/// A membership change, in either format.
pub enum Change {
    /// A change of one member.
    V1(ConfChange),
    /// A change of any number of members.
    V2(ConfChangeV2),
}

impl FromPyObject<'_, '_> for Change {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let v1 = object.extract::<ConfChange>().map(Self::V1);
        v1.or_else(|_| object.extract::<ConfChangeV2>().map(Self::V2)).or_else(|_| {
            Err(PyTypeError::new_err(format!(
                "a ConfChange or ConfChangeV2 is needed, not {}; `decode` of these classes reads one from an entry's \
                 data",
                object.get_type().str()?.to_string_lossy()
            )))
        })
    }
}

/// One node of a Raft cluster, without a clock, a network or a disk. You call `tick`, send its messages, and store its
/// state. It runs only inside your calls. docs/advanced/raw.md shows the loop.
///
/// The constructor raises `ConfigInvalidError`, exceptions of `storage`, and `PanickedError` if raft-rs cannot start
/// from the stored state. All methods raise exceptions of `storage` unchanged, except the `StorageError`s that raft-rs
/// handles. They raise `PanickedError` if raft-rs finds an invalid state. If a method that changes the node raises one
/// of these, the node has stopped, and each further call raises `PanickedError`: create another node with the same
/// storage, as after a crash. A node is not for use by several threads at the same time.
#[pyclass(module = "aioraft.raw")]
pub struct RawNode {
    node: raft::RawNode<StorageAdapter>,
    /// Identifies this object, so that a `Ready` of another node is refused.
    instance_id: u64,
    /// The range of election timeouts in ticks. The end is not included.
    pub election_timeout_range: (usize, usize),
    /// The number of the outstanding `Ready`: Python has taken it, and has not passed it to an `advance` method yet.
    outstanding: Option<u64>,
    /// Why the node cannot be used any more.
    failure: Option<String>,
}

impl RawNode {
    fn check_not_failed(&self) -> PyResult<()> {
        match &self.failure {
            None => Ok(()),
            Some(failure) => Err(PanickedError::new_err(format!(
                "this node has stopped, because {failure}; make a new node with the same storage, as after a crash"
            ))),
        }
    }

    /// Calls raft-rs, even while a `Ready` is outstanding.
    pub fn write<T>(&mut self, write: impl FnOnce(&mut raft::RawNode<StorageAdapter>) -> T) -> PyResult<T> {
        self.check_not_failed()?;
        interrupts::scope(|| {
            let outcome = catch_panic(|| write(&mut self.node));
            let raised = self.node.store().take_exceptions();
            if let Some(error) = raised.unknown {
                let raised = Python::attach(|py| errors::describe(py, &error));
                self.failure = Some(format!("its storage raised {raised}"));
                return Err(error);
            }
            outcome.map_err(|panic| {
                let failure = format!("raft-rs has found an invalid state: {panic}");
                self.failure = Some(failure.clone());
                panicked_error(failure, raised.known)
            })
        })
    }

    /// Raises ValueError while a `Ready` is outstanding, because a change of the node would invalidate it.
    fn check_no_outstanding_ready(&self) -> PyResult<()> {
        self.check_not_failed()?;
        self.outstanding.map_or(Ok(()), |number| {
            Err(PyValueError::new_err(format!("Ready {number} is not done: give it to `advance` first")))
        })
    }

    /// Calls raft-rs, but not while a `Ready` is outstanding.
    fn change<T>(&mut self, write: impl FnOnce(&mut raft::RawNode<StorageAdapter>) -> T) -> PyResult<T> {
        self.check_no_outstanding_ready()?;
        self.write(write)
    }

    /// As [`Self::change`], for calls that can fail.
    fn try_change<T>(
        &mut self,
        write: impl FnOnce(&mut raft::RawNode<StorageAdapter>) -> raft::Result<T>,
    ) -> PyResult<T> {
        self.change(write)?.map_err(errors::to_py)
    }

    /// Reads the state of raft-rs.
    pub fn read<T>(&self, read: impl FnOnce(&raft::RawNode<StorageAdapter>) -> T) -> PyResult<T> {
        self.check_not_failed()?;
        interrupts::scope(|| {
            let outcome = catch_panic(|| read(&self.node));
            let raised = self.node.store().take_exceptions();
            match raised.unknown {
                Some(error) => Err(error),
                None => outcome.map_err(|panic| {
                    panicked_error(
                        format!("raft-rs found an invalid state during a read-only call: {panic}"),
                        raised.known,
                    )
                }),
            }
        })
    }

    fn take_ready(&mut self, ready: &Bound<'_, Ready>) -> PyResult<raft::Ready> {
        self.check_not_failed()?;
        let mut ready = ready.try_borrow_mut()?;
        let (node, number) = ready.origin()?;
        if node != self.instance_id {
            return Err(PyValueError::new_err("this is another node's Ready, or a copy"));
        }
        if self.outstanding != Some(number) {
            return Err(PyValueError::new_err(format!("Ready {number} is not the outstanding one")));
        }
        if let Some(last) = ready.last_index {
            let stored = self.read(|node| node.store().last_index())?.map_err(errors::to_py)?;
            if stored < last {
                return Err(PyValueError::new_err(format!(
                    "the storage ends at {stored}, and this Ready at {last}: store its entries and snapshot first"
                )));
            }
        }
        self.outstanding = None;
        ready.take()
    }
}

#[pymethods]
impl RawNode {
    #[new]
    fn new(config: RawConfig<'_, '_>, storage: RawStorage<'_, '_>) -> PyResult<Self> {
        static NEXT_INSTANCE_ID: AtomicU64 = AtomicU64::new(1);
        let config = config::read(&config)?;
        let store = StorageAdapter::new(&storage.0);
        let raised = Arc::clone(&store.exceptions);
        let outcome = interrupts::scope(|| Ok(catch_panic(|| raft::RawNode::new(&config, store, &logger()))))?;
        let raised = std::mem::take(&mut *raised.lock());
        if let Some(error) = raised.unknown {
            return Err(error);
        }
        let started = outcome
            .map_err(|panic| panicked_error(format!("a node cannot start from this storage: {panic}"), raised.known));
        let node = started?.map_err(errors::to_py)?;
        let instance_id = NEXT_INSTANCE_ID.fetch_add(1, Ordering::Relaxed);
        let election_timeout_range = (config.min_election_tick(), config.max_election_tick());
        Ok(Self { node, instance_id, election_timeout_range, outstanding: None, failure: None })
    }

    /// The internal state, which tests can also change.
    #[getter]
    fn raft(slf: &Bound<'_, Self>) -> Raft {
        Raft(slf.clone().unbind())
    }

    /// The node's storage.
    #[getter]
    fn storage<'py>(&self, py: Python<'py>) -> Bound<'py, PyAny> {
        self.node.store().object.bind(py).clone()
    }

    /// Advance the node's clock by one tick. Call this at regular intervals of 10 to 100 ms. Returns whether there may
    /// be a new `Ready`.
    fn tick(&mut self) -> PyResult<bool> {
        self.change(raft::RawNode::tick)
    }

    /// Start an election now (section 5.2 of the paper). Raises `RawError` if this node has no vote.
    fn campaign(&mut self) -> PyResult<()> {
        // raft-rs checks this only for elections that a timeout starts.
        if !self.read(|node| node.raft.promotable())? {
            return Err(RawError::new_err(format!(
                "node {} has no vote, so it cannot lead: the voters come from its storage at the start, later from \
                 snapshots and changes",
                self.node.raft.id
            )));
        }
        self.try_change(raft::RawNode::campaign)
    }

    /// Propose `data` for the log. A follower forwards the proposal to the leader, and does not report whether it
    /// arrives. `context` is stored with the entry. Raises `ProposalDroppedError`.
    #[pyo3(signature = (data, context = None))]
    fn propose(&mut self, data: Bytes<'_>, context: Option<Bytes<'_>>) -> PyResult<()> {
        self.try_change(|node| node.propose(context.unwrap_or_default().0.into_owned(), data.0.into_owned()))
    }

    /// Propose a membership change. There can be only one at a time: while another one is not applied, the leader
    /// appends an empty entry instead. Call `apply_conf_change` when the change is committed. Raises
    /// `ProposalDroppedError`.
    #[pyo3(signature = (change: "ConfChange | ConfChangeV2", context = None))]
    fn propose_conf_change(&mut self, change: Change, context: Option<Bytes<'_>>) -> PyResult<()> {
        let context = context.unwrap_or_default().0.into_owned();
        self.try_change(|node| match change {
            Change::V1(change) => node.propose_conf_change(context, change.0),
            Change::V2(change) => node.propose_conf_change(context, change.0),
        })
    }

    /// Apply a committed membership change, before you pass its `Ready` to `advance`. Returns the new members, which
    /// you must store. Raises `ConfChangeError` if the change is not allowed: then it has no effect on any node. Also
    /// raises that error if this node knows no members yet, because it was started without any and has received no
    /// snapshot.
    #[pyo3(signature = (change: "ConfChange | ConfChangeV2"))]
    fn apply_conf_change(&mut self, change: Change) -> PyResult<ConfState> {
        // Without this check, a change that adds this node would make it the only voter, and it would commit alone.
        if self.read(|node| node.raft.prs().conf().to_conf_state().voters.is_empty())? {
            return Err(ConfChangeError::new_err(
                "this node does not know who the members were before: start it with the members with which the log \
                 began, or let it receive a snapshot first",
            ));
        }
        let state = self.write(|node| match &change {
            Change::V1(change) => node.apply_conf_change(&change.0),
            Change::V2(change) => node.apply_conf_change(&change.0),
        })?;
        state.map(sorted_conf_state).map_err(errors::to_py)
    }

    /// Process a message from another node. Raises `StepLocalMessageError` for types that nodes never send each other,
    /// `StepPeerNotFoundError` for an answer from a node that is not a member, and `ProposalDroppedError`.
    fn step(&mut self, message: &Bound<'_, Message>) -> PyResult<()> {
        self.try_change(|node| node.step(message.get().0.clone()))
    }

    /// Whether there is a new `Ready`.
    fn has_ready(&self) -> PyResult<bool> {
        self.read(raft::RawNode::has_ready)
    }

    /// Return the work to do. Until you pass it to one of the `advance` methods, methods that can create new work, such
    /// as `tick`, `step` and `propose`, raise ValueError. `apply_conf_change` is allowed.
    fn ready(&mut self, py: Python<'_>) -> PyResult<Ready> {
        let ready = self.change(raft::RawNode::ready)?;
        self.outstanding = Some(ready.number());
        Ready::from_raft(py, ready, self.instance_id)
    }

    /// Report that `ready` is stored and its `committed_entries` are applied. Returns further work: a commit index to
    /// store, messages to send and entries to apply. When that is done, call `advance_apply`. Raises ValueError if the
    /// storage lacks the entries.
    fn advance(&mut self, py: Python<'_>, ready: &Bound<'_, Ready>) -> PyResult<LightReady> {
        let ready = self.take_ready(ready)?;
        LightReady::from_raft(py, self.write(|node| node.advance(ready))?)
    }

    /// Report that `ready` is stored, but its `committed_entries` are not applied yet. When they are, call
    /// `advance_apply` or `advance_apply_to`.
    fn advance_append(&mut self, py: Python<'_>, ready: &Bound<'_, Ready>) -> PyResult<LightReady> {
        let ready = self.take_ready(ready)?;
        LightReady::from_raft(py, self.write(|node| node.advance_append(ready))?)
    }

    /// Report that the storage can return the entries of `ready`, but has not synced them yet. When it has, call
    /// `on_persist_ready`, in the order of the `Ready`s, and only then send `persisted_messages`. Report applied
    /// entries as after `advance_append`.
    fn advance_append_async(&mut self, ready: &Bound<'_, Ready>) -> PyResult<()> {
        let ready = self.take_ready(ready)?;
        self.write(|node| node.advance_append_async(ready))
    }

    /// Report that the `Ready` with this number, and all earlier ones, are durable.
    #[pyo3(signature = (number: "int"))]
    fn on_persist_ready(&mut self, number: u64) -> PyResult<()> {
        self.write(|node| node.on_persist_ready(number))
    }

    /// Report that all committed entries that you have received are applied.
    fn advance_apply(&mut self) -> PyResult<()> {
        self.write(raft::RawNode::advance_apply)
    }

    /// Report that the entries up to `applied` are applied.
    #[pyo3(signature = (applied: "int"))]
    fn advance_apply_to(&mut self, applied: u64) -> PyResult<()> {
        self.write(|node| node.advance_apply_to(applied))
    }

    /// Request a read index. Once that index is applied, this node's state includes everything that was committed
    /// before this call (section 6.4 of the thesis). A later `Ready` has the index in a `ReadState` with the same
    /// `context`. If there is no leader or a message is lost, there is no answer: call this again with another context.
    fn read_index(&mut self, context: Bytes<'_>) -> PyResult<()> {
        self.change(|node| node.read_index(context.0.into_owned()))
    }

    /// Transfer the leadership to another voter. A follower forwards the request to the leader (section 3.10 of the
    /// thesis).
    #[pyo3(signature = (transferee: "int"))]
    fn transfer_leader(&mut self, transferee: u64) -> PyResult<()> {
        self.change(|node| node.transfer_leader(transferee))
    }

    /// Report that messages to node `id` could not be delivered.
    #[pyo3(signature = (id: "int"))]
    fn report_unreachable(&mut self, id: u64) -> PyResult<()> {
        self.change(|node| node.report_unreachable(id))
    }

    /// Report whether a snapshot has reached node `id`. A failed one is sent again only after this call. The leader
    /// also learns of a success from that node's next answer.
    #[pyo3(signature = (id: "int", status))]
    fn report_snapshot(&mut self, id: u64, status: Member<SnapshotStatus>) -> PyResult<()> {
        self.change(|node| node.report_snapshot(id, status.into()))
    }

    /// Request a snapshot from the leader. Raises `RequestSnapshotDroppedError`.
    fn request_snapshot(&mut self) -> PyResult<()> {
        self.try_change(raft::RawNode::request_snapshot)
    }

    /// Send heartbeats now, if this node leads.
    fn ping(&mut self) -> PyResult<()> {
        self.change(raft::RawNode::ping)
    }

    /// Report that the storage now has entries for which it raised `LogTemporarilyUnavailableError`. `context` is from
    /// that call.
    fn on_entries_fetched(&mut self, context: &Bound<'_, EntriesContext>) -> PyResult<()> {
        // The context can be used only once. A refused call must not consume it.
        self.check_no_outstanding_ready()?;
        let context = context.get().take()?;
        self.write(|node| node.on_entries_fetched(context))
    }

    /// Return the node's status.
    fn status(&self) -> PyResult<Status> {
        self.read(|node| node.status().into())
    }

    /// Return the received snapshot that is not stored yet, or None.
    fn snapshot(&self) -> PyResult<Option<Snapshot>> {
        self.read(|node| node.snap().cloned().map(Snapshot))
    }

    /// Set the priority for elections. A node votes for a candidate with a lower priority than its own only if the
    /// candidate's log is longer.
    #[pyo3(signature = (priority: "int"))]
    fn set_priority(&mut self, priority: i64) -> PyResult<()> {
        self.write(|node| node.set_priority(priority))
    }

    /// Set whether new entries are added to an append message that is not sent yet.
    #[pyo3(signature = (batch: "bool"))]
    fn set_batch_append(&mut self, batch: bool) -> PyResult<()> {
        self.write(|node| node.set_batch_append(batch))
    }

    /// Set whether the leader sends a new commit index only with the next entries or heartbeat.
    #[pyo3(signature = (skip: "bool"))]
    fn skip_bcast_commit(&mut self, skip: bool) -> PyResult<()> {
        self.write(|node| node.skip_bcast_commit(skip))
    }

    /// The node's role, term and indexes.
    fn __repr__(&self) -> String {
        let raft = &self.node.raft;
        let committed = raft.raft_log.committed;
        let applied = raft.raft_log.applied;
        let stopped = if self.failure.is_some() { ", stopped" } else { "" };
        format!(
            "<RawNode {}: {:?} in term {}, committed {committed}, applied {applied}{stopped}>",
            raft.id, raft.state, raft.term
        )
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.node.store().object)
    }
}
