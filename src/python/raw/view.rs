//! `Raft`: the internal state of a node, for tests and teaching.

use std::borrow::Cow;
use std::collections::BTreeMap;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::{PyTraverseError, PyVisit};

use super::config::check_inflight;
use super::enums::{Member, ReadOnlyOption, StateRole};
use super::errors;
use super::fields::delegate;
use super::messages::{self, ConfChangeV2, ConfState, Entry, HardState, Message, Snapshot, sorted_conf_state};
use super::node::RawNode;
use super::progress::{Progress, ProgressTracker, set_progress};
use super::raft_log::RaftLog;
use super::ready::{ReadState, SoftState};
use super::storage::StorageAdapter;
use crate::hints::Many;

type Inner = raft::Raft<StorageAdapter>;

/// The context of a read, its read index, and the members that have confirmed it.
type PendingRead = (Cow<'static, [u8]>, u64, Vec<u64>);

/// The current internal state of a node, for tests and teaching. You can set any state. A state that Raft itself never
/// reaches can cause a `PanickedError`, or violate Raft's guarantees.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct Raft(pub Py<RawNode>);

impl Raft {
    fn write<T>(&self, py: Python<'_>, write: impl FnOnce(&mut Inner) -> T) -> PyResult<T> {
        self.0.bind(py).try_borrow_mut()?.write(|node| write(&mut node.raft))
    }

    fn read<T>(&self, py: Python<'_>, read: impl FnOnce(&Inner) -> T) -> PyResult<T> {
        self.0.bind(py).try_borrow()?.read(|node| read(&node.raft))
    }
}

delegate! {
    Raft {
        /// The latest term that the node has seen.
        term, set_term(value): u64,
        /// The candidate that got the node's vote in that term, or 0.
        vote, set_vote(value): u64,
        /// The leader's ID, or 0 if it is unknown.
        leader_id, set_leader_id(value): u64,
        /// The member to which this leader transfers its leadership, or None.
        lead_transferee, set_lead_transferee(value): Option<u64>,
        /// Entries up to this index may contain a membership change that is not applied.
        pending_conf_index, set_pending_conf_index(value): u64,
        /// The lowest index of the snapshot that the node has requested, or 0.
        pending_request_snapshot, set_pending_request_snapshot(value): u64,
        /// On a follower, ticks since the last message of the leader. On a leader, ticks since its last quorum check.
        election_elapsed, set_election_elapsed(value): usize,
        /// The highest number of bytes of entries in a message. A single entry may be larger.
        max_msg_size, set_max_msg_size(value): u64,
        /// Whether a leader steps down if no majority answers (section 6.2 of the thesis).
        check_quorum, set_check_quorum(value): bool,
        /// Whether the node holds a pre-election before each election (section 9.6 of the thesis).
        pre_vote, set_pre_vote(value): bool,
        /// The priority for elections.
        priority, set_priority(value): i64,
    }
    read {
        /// `Config.election_tick`: the interval in ticks at which a leader checks that it has a majority. With
        /// `check_quorum`, a follower refuses votes for this long after a message from its leader.
        election_timeout: usize,
        /// The current election timeout in ticks. It is random, so that two nodes rarely start an election at the same
        /// time.
        randomized_election_timeout: usize,
        /// Whether the election timeout has passed.
        pass_election_timeout: bool,
        /// The interval of a leader's heartbeats in ticks.
        heartbeat_timeout: usize,
        /// Ticks since the last heartbeats.
        heartbeat_elapsed: usize,
        /// Whether this node leads and has `check_quorum`, which lease-based reads need (section 6.4.1 of the thesis).
        in_lease: bool,
        /// Whether the node has a vote, and so can start an election.
        promotable: bool,
        /// Whether there may be a membership change that is not applied yet.
        has_pending_conf: bool,
        /// Bytes of this leader's uncommitted proposals.
        uncommitted_size: usize,
        /// Whether an entry is committed only when members of two commit groups have it. See `assign_commit_groups`.
        group_commit: bool,
        /// The memory in bytes that raft-rs has allocated for messages in flight.
        inflight_buffers_size: usize,
    }
    call {
        /// Choose a new random election timeout.
        reset_randomized_election_timeout,
        /// Remove all members from their commit groups.
        clear_commit_group,
        /// Become a candidate: begin a new term and vote for this node, without requesting votes.
        become_candidate,
        /// Become a pre-candidate, without requesting votes.
        become_pre_candidate,
        /// Become the leader, and append the first entry of the term.
        become_leader,
        /// Send missing entries to all members.
        bcast_append,
        /// Send a heartbeat to all members.
        bcast_heartbeat,
        /// Cancel the transfer of the leadership.
        abort_leader_transfer,
        /// Free the unused part of the memory that `inflight_buffers_size` counts.
        maybe_free_inflight_buffers,
    }

    /// The node's role, term and indexes.
    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.0.bind(py).repr()?.to_string_lossy().replacen("RawNode", "Raft", 1))
    }

    /// The node's id.
    #[getter]
    fn id(&self, py: Python<'_>) -> PyResult<u64> {
        self.read(py, |raft| raft.id)
    }

    /// The node's role.
    #[getter]
    fn state(&self, py: Python<'_>) -> PyResult<Member<StateRole>> {
        self.read(py, |raft| raft.state.into())
    }

    #[setter(state)]
    fn set_state(&self, py: Python<'_>, state: Member<StateRole>) -> PyResult<()> {
        self.write(py, |raft| raft.state = state.into())
    }

    /// The node's log.
    #[getter]
    fn log(&self, py: Python<'_>) -> RaftLog {
        RaftLog(self.0.clone_ref(py))
    }

    /// The term, vote and commit index.
    #[getter]
    fn hard_state(&self, py: Python<'_>) -> PyResult<HardState> {
        self.read(py, |raft| HardState(raft.hard_state()))
    }

    /// The leader and the node's role.
    #[getter]
    fn soft_state(&self, py: Python<'_>) -> PyResult<SoftState> {
        self.read(py, |raft| SoftState::from(&raft.soft_state()))
    }

    /// A copy of each member's progress, by id.
    #[getter]
    fn progress(&self, py: Python<'_>) -> PyResult<BTreeMap<u64, Progress>> {
        self.read(py, |raft| raft.prs().iter().map(|(id, one)| (*id, Progress(one.clone()))).collect())
    }

    /// Set the progress of a member. Raises KeyError if there is no such member.
    #[pyo3(signature = (id: "int", progress: "Progress"))]
    fn set_progress(&self, py: Python<'_>, id: u64, progress: Progress) -> PyResult<()> {
        self.write(py, |raft| set_progress(raft.mut_prs(), id, progress))?
    }

    /// A copy of the tracker of all members.
    #[getter]
    fn tracker(&self, py: Python<'_>) -> PyResult<ProgressTracker> {
        self.read(py, |raft| ProgressTracker(raft.prs().clone()))
    }

    /// Copies of the messages for the next `Ready`.
    #[getter]
    fn msgs(&self, py: Python<'_>) -> PyResult<Vec<Message>> {
        self.read(py, |raft| raft.msgs.iter().cloned().map(Message).collect())
    }

    /// Remove and return the messages for the next `Ready`.
    fn take_msgs(&self, py: Python<'_>) -> PyResult<Vec<Message>> {
        self.write(py, |raft| std::mem::take(&mut raft.msgs).into_iter().map(Message).collect())
    }

    /// Copies of the read states for the next `Ready`.
    #[getter]
    fn read_states(&self, py: Python<'_>) -> PyResult<Vec<ReadState>> {
        self.read(py, |raft| raft.read_states.iter().cloned().map(ReadState).collect())
    }

    /// How the leader confirms its leadership for a read.
    #[getter]
    fn read_only_option(&self, py: Python<'_>) -> PyResult<Member<ReadOnlyOption>> {
        self.read(py, |raft| raft.read_only.option.into())
    }

    #[setter(read_only_option)]
    fn set_read_only_option(&self, py: Python<'_>, option: Member<ReadOnlyOption>) -> PyResult<()> {
        self.write(py, |raft| raft.read_only.option = option.into())
    }

    /// Reads that wait for a majority, in order: the context, the read index, and the members that have confirmed it.
    #[getter]
    fn pending_reads(&self, py: Python<'_>) -> PyResult<Vec<PendingRead>> {
        self.read(py, |raft| {
            let waiting = raft.read_only.read_index_queue.iter();
            let found = waiting.filter_map(|context| Some((context, raft.read_only.pending_read_index.get(context)?)));
            let reads = found.map(|(context, read)| {
                let mut acks = read.acks.iter().copied().collect::<Vec<_>>();
                acks.sort_unstable();
                (Cow::Owned(context.clone()), read.index, acks)
            });
            reads.collect()
        })
    }

    #[setter(randomized_election_timeout)]
    fn set_randomized_election_timeout(&self, py: Python<'_>, ticks: usize) -> PyResult<()> {
        let node = self.0.bind(py).try_borrow()?;
        let (min, max) = node.election_timeout_range;
        if !(min..max).contains(&ticks) {
            return Err(PyValueError::new_err(format!("{ticks} ticks: the timeout must be {min} to {}", max - 1)));
        }
        drop(node);
        self.write(py, |raft| raft.set_randomized_election_timeout(ticks))
    }

    #[setter(group_commit)]
    fn set_group_commit(&self, py: Python<'_>, enable: bool) -> PyResult<()> {
        self.write(py, |raft| raft.enable_group_commit(enable))
    }

    /// Put members into commit groups, such as one for each data centre. `groups` has pairs of (member, group). Raises
    /// ValueError for group 0.
    #[pyo3(signature = (groups: "list[tuple[int, int]]"))]
    fn assign_commit_groups(&self, py: Python<'_>, groups: Vec<(u64, u64)>) -> PyResult<()> {
        if groups.iter().any(|(_, group)| *group == 0) {
            return Err(PyValueError::new_err("group 0 means no group: use clear_commit_group"));
        }
        self.write(py, |raft| raft.assign_commit_groups(&groups))
    }

    /// Return whether members of two commit groups have all committed entries, or None if this node cannot know that.
    fn check_group_commit_consistent(&self, py: Python<'_>) -> PyResult<Option<bool>> {
        self.write(py, |raft| raft.check_group_commit_consistent())
    }

    /// Return whether an entry of the current term is committed.
    fn commit_to_current_term(&self, py: Python<'_>) -> PyResult<bool> {
        self.read(py, |raft| raft.commit_to_current_term())
    }

    /// Return whether an entry of the current term is applied.
    fn apply_to_current_term(&self, py: Python<'_>) -> PyResult<bool> {
        self.read(py, |raft| raft.apply_to_current_term())
    }

    /// Process a message as `RawNode.step` does, but also accept the types that a node sends only to itself.
    fn step(&self, py: Python<'_>, message: &Bound<'_, Message>) -> PyResult<()> {
        self.write(py, |raft| raft.step(message.get().0.clone()))?.map_err(errors::to_py)
    }

    /// Become a follower of `leader_id`, or of no leader if that is 0.
    #[pyo3(signature = (term: "int", leader_id: "int"))]
    fn become_follower(&self, py: Python<'_>, term: u64, leader_id: u64) -> PyResult<()> {
        self.write(py, |raft| raft.become_follower(term, leader_id))
    }

    /// Append entries as a leader does, with the next indexes and the current term. Returns False if too much is
    /// uncommitted.
    fn append_entry(&self, py: Python<'_>, entries: Many<Entry>) -> PyResult<bool> {
        let mut entries = messages::unwrap_entries(entries);
        self.write(py, |raft| raft.append_entry(&mut entries))
    }

    /// Send missing entries to node `to`.
    #[pyo3(signature = (to: "int"))]
    fn send_append(&self, py: Python<'_>, to: u64) -> PyResult<()> {
        self.write(py, |raft| raft.send_append(to))
    }

    /// Make node `to` start an election immediately.
    #[pyo3(signature = (to: "int"))]
    fn send_timeout_now(&self, py: Python<'_>, to: u64) -> PyResult<()> {
        self.write(py, |raft| raft.send_timeout_now(to))
    }

    /// Commit the entries that a majority has, if the last of them has the current term (section 5.4.2 of the paper).
    /// Returns whether the commit index has grown.
    fn maybe_commit(&self, py: Python<'_>) -> PyResult<bool> {
        self.write(py, |raft| raft.maybe_commit())
    }

    /// Report that the entries up to `applied` are applied.
    #[pyo3(signature = (applied: "int"))]
    fn commit_apply(&self, py: Python<'_>, applied: u64) -> PyResult<()> {
        self.write(py, |raft| raft.commit_apply(applied))
    }

    /// Report that the entries up to `index`, which has this term, are durable.
    #[pyo3(signature = (index: "int", term: "int"))]
    fn on_persist_entries(&self, py: Python<'_>, index: u64, term: u64) -> PyResult<()> {
        self.write(py, |raft| raft.on_persist_entries(index, term))
    }

    /// Report that a snapshot of this index is durable.
    #[pyo3(signature = (index: "int"))]
    fn on_persist_snapshot(&self, py: Python<'_>, index: u64) -> PyResult<()> {
        self.write(py, |raft| raft.on_persist_snap(index))
    }

    /// Begin `term`, and forget the leader, the received votes and the members' progress.
    #[pyo3(signature = (term: "int"))]
    fn reset(&self, py: Python<'_>, term: u64) -> PyResult<()> {
        self.write(py, |raft| raft.reset(term))
    }

    /// Set the hard state, as at a start.
    fn load_state(&self, py: Python<'_>, hard_state: &Bound<'_, HardState>) -> PyResult<()> {
        self.write(py, |raft| raft.load_state(&hard_state.get().0))
    }

    /// Replace the log with a snapshot. Returns whether the snapshot was used.
    fn restore(&self, py: Python<'_>, snapshot: &Bound<'_, Snapshot>) -> PyResult<bool> {
        self.write(py, |raft| raft.restore(snapshot.get().0.clone()))
    }

    /// Apply a membership change, and return the new members. Raises `ConfChangeError`.
    fn apply_conf_change(&self, py: Python<'_>, change: &Bound<'_, ConfChangeV2>) -> PyResult<ConfState> {
        self.write(py, |raft| raft.apply_conf_change(&change.get().0))?.map(sorted_conf_state).map_err(errors::to_py)
    }

    /// Set the highest number of append messages in flight to node `id`.
    #[pyo3(signature = (id: "int", cap: "int"))]
    fn adjust_max_inflight_msgs(&self, py: Python<'_>, id: u64, cap: usize) -> PyResult<()> {
        check_inflight(cap)?;
        self.write(py, |raft| raft.adjust_max_inflight_msgs(id, cap))
    }

    /// Set the highest number of bytes of committed entries in a `Ready`. A single entry may be larger.
    #[pyo3(signature = (size: "int"))]
    fn set_max_committed_size_per_ready(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.write(py, |raft| raft.set_max_committed_size_per_ready(size))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.0)
    }
}
