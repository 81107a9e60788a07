//! The leader's view of its followers' progress.

use std::collections::BTreeMap;

use pyo3::exceptions::{PyKeyError, PyValueError};
use pyo3::prelude::*;

use super::changer::ConfigChange;
use super::config::check_inflight;
use super::enums::{Member, ProgressState, VoteResult};
use super::errors::PanickedError;
use super::fields::Fields;
use super::messages::{ConfState, sorted_conf_state};
use super::panics::catch_panic;
use crate::hints::Many;

/// Converts a caught panic of raft-rs into `PanickedError`. For calls on objects that are not part of a node.
pub fn map_panic<T>(outcome: Result<T, String>) -> PyResult<T> {
    outcome.map_err(|panic| PanickedError::new_err(format!("raft-rs refuses this: {panic}")))
}

/// Refuses the highest possible index, because raft-rs adds 1 to these indexes.
pub fn check_has_successor(indexes: &[u64]) -> PyResult<()> {
    match indexes.contains(&u64::MAX) {
        true => Err(PyValueError::new_err("no entry can follow index 2**64 - 1")),
        false => Ok(()),
    }
}

/// The append messages in flight to a follower: the last index of each, for at most `cap` messages.
#[pyclass(eq, module = "aioraft.raw", from_py_object)]
#[derive(Clone, Debug, PartialEq)]
pub struct Inflights(pub raft::Inflights);

#[pymethods]
impl Inflights {
    #[new]
    #[pyo3(signature = (cap: "int"))]
    fn new(cap: usize) -> PyResult<Self> {
        check_inflight(cap)?;
        Ok(Self(raft::Inflights::new(cap)))
    }

    /// Whether no more messages may be sent.
    #[getter]
    fn full(&self) -> bool {
        self.0.full()
    }

    /// Add a message whose last entry is at `index`. Raises ValueError if `full`.
    #[pyo3(signature = (index: "int"))]
    fn add(&mut self, index: u64) -> PyResult<()> {
        if self.0.full() {
            return Err(PyValueError::new_err("no more messages may be in flight: check `full` first"));
        }
        map_panic(catch_panic(|| self.0.add(index)))
    }

    /// Remove the messages up to `index`, because they have arrived.
    #[pyo3(signature = (index: "int"))]
    fn free_to(&mut self, index: u64) -> PyResult<()> {
        map_panic(catch_panic(|| self.0.free_to(index)))
    }

    /// Remove the first message, because it has arrived.
    fn free_first_one(&mut self) -> PyResult<()> {
        map_panic(catch_panic(|| self.0.free_first_one()))
    }

    /// Remove all messages.
    fn reset(&mut self) {
        self.0.reset();
    }

    /// Set the highest number of messages. If more are in flight, this takes effect once they have arrived.
    #[pyo3(signature = (cap: "int"))]
    fn set_cap(&mut self, cap: usize) -> PyResult<()> {
        check_inflight(cap)?;
        map_panic(catch_panic(|| self.0.set_cap(cap)))
    }

    /// The internal representation.
    fn __repr__(&self) -> String {
        format!("<{:?}>", self.0)
    }

    /// Return a copy.
    fn __copy__(&self) -> Self {
        self.clone()
    }

    /// Return a copy.
    fn __deepcopy__(&self, _memo: &Bound<'_, PyAny>) -> Self {
        self.clone()
    }

    /// The number of messages in flight.
    fn __len__(&self) -> usize {
        self.0.count()
    }
}

/// A leader's view of one member's progress. This is a copy: a change of it affects a node only through
/// `Raft.set_progress`.
#[pyclass(eq, module = "aioraft.raw", from_py_object)]
#[derive(Clone, Debug, PartialEq)]
pub struct Progress(pub raft::Progress);

macro_rules! fields {
    ($class:ident { $($(#[$doc:meta])* $field:ident, $set:ident: $type:ty,)* } $($method:item)*) => {
        #[pymethods]
        impl $class {
            $(
                $(#[$doc])*
                #[getter]
                fn $field(&self) -> $type {
                    self.0.$field
                }

                #[setter($field)]
                fn $set(&mut self, value: $type) {
                    self.0.$field = value;
                }
            )*

            $($method)*
        }
    };
}

fields! {
    Progress {
        /// The highest index that the member is known to have.
        matched, set_matched: u64,
        /// Index of the next entry to send.
        next_idx, set_next_idx: u64,
        /// While probing, whether the leader waits for an answer.
        paused, set_paused: bool,
        /// Index of the snapshot that is being sent, or 0.
        pending_snapshot, set_pending_snapshot: u64,
        /// If the member has requested a snapshot: the lowest index that this snapshot may have. Otherwise 0.
        pending_request_snapshot, set_pending_request_snapshot: u64,
        /// Whether the member has answered since the leader's last quorum check.
        recent_active, set_recent_active: bool,
        /// The member's commit group, or 0. See `ProgressTracker.group_commit`.
        commit_group_id, set_commit_group_id: u64,
        /// The last commit index that the member has reported.
        committed_index, set_committed_index: u64,
    }

    #[new]
    #[pyo3(signature = (next_idx: "int", max_inflight: "int"))]
    fn new(next_idx: u64, max_inflight: usize) -> PyResult<Self> {
        check_inflight(max_inflight)?;
        Ok(Self(raft::Progress::new(next_idx, max_inflight)))
    }

    /// How the leader replicates to the member.
    #[getter]
    fn state(&self) -> Member<ProgressState> {
        self.0.state.into()
    }

    #[setter(state)]
    fn set_state(&mut self, state: Member<ProgressState>) {
        self.0.state = state.into();
    }

    /// A copy of the messages in flight.
    #[getter]
    fn ins(&self) -> Inflights {
        Inflights(self.0.ins.clone())
    }

    #[setter(ins)]
    fn set_ins(&mut self, inflights: Inflights) {
        self.0.ins = inflights.0;
    }

    /// Change to probing: one message at a time, until the leader knows where the logs agree.
    fn become_probe(&mut self) -> PyResult<()> {
        check_has_successor(&[self.0.matched, self.0.pending_snapshot])?;
        self.0.become_probe();
        Ok(())
    }

    /// Change to replicating: several messages at a time.
    fn become_replicate(&mut self) -> PyResult<()> {
        check_has_successor(&[self.0.matched])?;
        self.0.become_replicate();
        Ok(())
    }

    /// Change to the snapshot state: send no entries until the snapshot of this index has arrived.
    #[pyo3(signature = (index: "int"))]
    fn become_snapshot(&mut self, index: u64) {
        self.0.become_snapshot(index);
    }

    /// Report that the snapshot has not arrived.
    fn snapshot_failure(&mut self) {
        self.0.snapshot_failure();
    }

    /// Whether the member already has the entries of the snapshot that is being sent.
    #[getter]
    fn is_snapshot_caught_up(&self) -> bool {
        self.0.is_snapshot_caught_up()
    }

    /// Report that the member has the entries up to `index`. Returns False if the leader knew that already.
    #[pyo3(signature = (index: "int"))]
    fn maybe_update(&mut self, index: u64) -> PyResult<bool> {
        check_has_successor(&[index])?;
        Ok(self.0.maybe_update(index))
    }

    /// Report the member's commit index.
    #[pyo3(signature = (index: "int"))]
    fn update_committed(&mut self, index: u64) {
        self.0.update_committed(index);
    }

    /// Report that entries up to `index` are sent, and assume that they arrive.
    #[pyo3(signature = (index: "int"))]
    fn optimistic_update(&mut self, index: u64) -> PyResult<()> {
        check_has_successor(&[index])?;
        self.0.optimistic_update(index);
        Ok(())
    }

    /// Report that the member has refused the entries after `rejected`. Returns False if the refusal is outdated.
    #[pyo3(signature = (rejected: "int", match_hint: "int", request_snapshot: "int" = 0))]
    fn maybe_decr_to(&mut self, rejected: u64, match_hint: u64, request_snapshot: u64) -> PyResult<bool> {
        check_has_successor(&[self.0.matched, match_hint])?;
        Ok(self.0.maybe_decr_to(rejected, match_hint, request_snapshot))
    }

    /// Report that a message with entries up to `index` is sent. Raises ValueError if `is_paused`.
    #[pyo3(signature = (index: "int"))]
    fn update_state(&mut self, index: u64) -> PyResult<()> {
        if self.0.state == raft::ProgressState::Snapshot || self.0.is_paused() {
            return Err(PyValueError::new_err("nothing may be sent to this member now: check `is_paused` first"));
        }
        check_has_successor(&[index])?;
        map_panic(catch_panic(|| self.0.update_state(index)))
    }

    /// Whether nothing may be sent to the member.
    #[getter]
    fn is_paused(&self) -> bool {
        self.0.is_paused()
    }

    /// Send nothing more until the member answers.
    fn pause(&mut self) {
        self.0.pause();
    }

    /// Continue to send.
    fn resume(&mut self) {
        self.0.resume();
    }

    /// Return a copy.
    fn __copy__(&self) -> Self {
        self.clone()
    }

    /// Return a copy.
    fn __deepcopy__(&self, _memo: &Bound<'_, PyAny>) -> Self {
        self.clone()
    }

    /// The most important fields.
    fn __repr__(&self) -> String {
        let raft::Progress { matched, next_idx, state, ins, .. } = &self.0;
        format!("Progress(matched={matched}, next_idx={next_idx}, state={state:?}, {} in flight)", ins.count())
    }
}

/// A leader's view of all members. This is a copy: a change of it affects no node.
#[pyclass(module = "aioraft.raw", from_py_object)]
#[derive(Clone)]
pub struct ProgressTracker(pub raft::ProgressTracker);

#[pymethods]
impl ProgressTracker {
    #[new]
    #[pyo3(signature = (max_inflight: "int" = 256))]
    fn new(max_inflight: usize) -> PyResult<Self> {
        check_inflight(max_inflight)?;
        Ok(Self(raft::ProgressTracker::new(max_inflight)))
    }

    /// The members.
    #[getter]
    fn conf_state(&self) -> ConfState {
        sorted_conf_state(self.0.conf().to_conf_state())
    }

    /// A copy of each member's progress, by id.
    #[getter]
    fn progress(&self) -> BTreeMap<u64, Progress> {
        self.0.iter().map(|(id, progress)| (*id, Progress(progress.clone()))).collect()
    }

    /// Set the progress of a member. Raises KeyError if there is no such member.
    #[pyo3(signature = (id: "int", progress: "Progress"))]
    pub fn set_progress(&mut self, id: u64, progress: Progress) -> PyResult<()> {
        set_progress(&mut self.0, id, progress)
    }

    /// Apply a change that a `Changer` has computed for this tracker. New members are sent the entries from `next_idx`
    /// on. If the members have changed since, the change is computed again for the current ones: raises
    /// `ConfChangeError` if it is no longer allowed.
    #[pyo3(signature = (change: "ConfigChange", next_idx: "int"))]
    fn apply_conf(&mut self, change: &Bound<'_, ConfigChange>, next_idx: u64) -> PyResult<()> {
        change.get().apply(&mut self.0, next_idx)
    }

    /// The votes by member.
    #[getter]
    fn votes(&self) -> BTreeMap<u64, bool> {
        self.0.votes().iter().map(|(id, vote)| (*id, *vote)).collect()
    }

    /// Record a vote. Only the first one of each member counts.
    #[pyo3(signature = (id: "int", vote: "bool"))]
    fn record_vote(&mut self, id: u64, vote: bool) {
        self.0.record_vote(id, vote);
    }

    /// Remove all votes, for a new election.
    fn reset_votes(&mut self) {
        self.0.reset_votes();
    }

    /// Return how many members have granted their vote, how many have refused it, and the result.
    fn tally_votes(&self) -> (usize, usize, Member<VoteResult>) {
        let (granted, rejected, result) = self.0.tally_votes();
        (granted, rejected, VoteResult::from_raft(result))
    }

    /// Return whether these members are a quorum.
    fn has_quorum(&self, ids: Many<u64>) -> bool {
        self.0.has_quorum(&ids.0.into_iter().collect())
    }

    /// Return whether node `id` and the members that have answered since the last call are a quorum.
    #[pyo3(signature = (id: "int"))]
    fn quorum_recently_active(&mut self, id: u64) -> bool {
        self.0.quorum_recently_active(id)
    }

    /// Return the highest index that a majority has, and whether commit groups were used to compute it.
    fn maximal_committed_index(&mut self) -> (u64, bool) {
        self.0.maximal_committed_index()
    }

    /// Whether there is only one voter.
    #[getter]
    fn is_singleton(&self) -> bool {
        self.0.is_singleton()
    }

    /// Whether an entry is committed only when members of two commit groups have it. See `Raft.assign_commit_groups`.
    #[getter]
    fn group_commit(&self) -> bool {
        self.0.group_commit()
    }

    #[setter(group_commit)]
    fn set_group_commit(&mut self, enable: bool) {
        self.0.enable_group_commit(enable);
    }

    /// Return a copy.
    fn __copy__(&self) -> Self {
        self.clone()
    }

    /// Return a copy.
    fn __deepcopy__(&self, _memo: &Bound<'_, PyAny>) -> Self {
        self.clone()
    }

    /// The members and their progress.
    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Fields::new(py)
            .with("conf_state", self.conf_state())?
            .with("progress", self.progress())?
            .shown("ProgressTracker")
    }
}

/// Sets the progress of a member. `tracker` is that of a [`ProgressTracker`], or the one inside a node.
pub fn set_progress(tracker: &mut raft::ProgressTracker, id: u64, progress: Progress) -> PyResult<()> {
    let current = tracker.get_mut(id).ok_or_else(|| PyKeyError::new_err(format!("{id} is not a member")))?;
    *current = progress.0;
    Ok(())
}
