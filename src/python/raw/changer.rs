//! `Changer`: computes membership changes without applying them (chapter 4 of the Raft thesis).

use pyo3::prelude::*;
use raft::eraftpb;

use super::config::check_inflight;
use super::errors;
use super::fields::Fields;
use super::messages::{ConfChangeSingle, ConfState, sorted_conf_state};
use super::progress::ProgressTracker;
use crate::hints::Many;

#[derive(Clone, Debug)]
enum Step {
    Simple(Vec<eraftpb::ConfChangeSingle>),
    EnterJoint(bool, Vec<eraftpb::ConfChangeSingle>),
    LeaveJoint,
}

impl Step {
    fn apply(&self, tracker: &mut raft::ProgressTracker, next_idx: u64) -> raft::Result<()> {
        let mut changer = raft::Changer::new(tracker);
        let (config, changes) = match self {
            Self::Simple(changes) => changer.simple(changes),
            Self::EnterJoint(auto_leave, changes) => changer.enter_joint(*auto_leave, changes),
            Self::LeaveJoint => changer.leave_joint(),
        }?;
        tracker.apply_conf(config, changes, next_idx);
        Ok(())
    }
}

/// A valid membership change. `ProgressTracker.apply_conf` applies it.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct ConfigChange {
    /// The members after the change.
    #[pyo3(get)]
    conf_state: ConfState,
    /// The ids of the new members.
    #[pyo3(get)]
    added: Vec<u64>,
    /// The ids of the removed members.
    #[pyo3(get)]
    removed: Vec<u64>,
    step: Step,
}

impl ConfigChange {
    fn new(before: &raft::ProgressTracker, step: Step) -> PyResult<Self> {
        let mut after = before.clone();
        step.apply(&mut after, 1).map_err(errors::to_py)?;
        let ids_only_in = |one: &raft::ProgressTracker, other: &raft::ProgressTracker| {
            let mut ids = one.iter().map(|(id, _)| *id).filter(|id| other.get(*id).is_none()).collect::<Vec<_>>();
            ids.sort_unstable();
            ids
        };
        let added = ids_only_in(&after, before);
        let removed = ids_only_in(before, &after);
        Ok(Self { conf_state: sorted_conf_state(after.conf().to_conf_state()), added, removed, step })
    }

    /// Applies the change.
    pub fn apply(&self, tracker: &mut raft::ProgressTracker, next_idx: u64) -> PyResult<()> {
        self.step.apply(tracker, next_idx).map_err(errors::to_py)
    }
}

#[pymethods]
impl ConfigChange {
    /// The resulting members, and which are added and removed.
    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let fields = Fields::new(py).with("conf_state", self.conf_state.clone())?.with("added", self.added.clone())?;
        Ok(format!("<{}>", fields.with("removed", self.removed.clone())?.shown("ConfigChange")?))
    }
}

/// Computes membership changes of a `ProgressTracker`. Each method raises `ConfChangeError` if Raft does not allow the
/// change.
#[pyclass(frozen, module = "aioraft.raw")]
pub struct Changer(raft::ProgressTracker);

#[pymethods]
impl Changer {
    #[new]
    #[pyo3(signature = (tracker: "ProgressTracker"))]
    fn new(tracker: ProgressTracker) -> Self {
        Self(tracker.0)
    }

    /// Return a change that affects at most one voter, and any number of learners.
    fn simple(&self, changes: Many<ConfChangeSingle>) -> PyResult<ConfigChange> {
        ConfigChange::new(&self.0, Step::Simple(unwrap_changes(changes)))
    }

    /// Return a change of any members, which enters a joint configuration.
    #[pyo3(signature = (changes, *, auto_leave: "bool"))]
    fn enter_joint(&self, changes: Many<ConfChangeSingle>, auto_leave: bool) -> PyResult<ConfigChange> {
        ConfigChange::new(&self.0, Step::EnterJoint(auto_leave, unwrap_changes(changes)))
    }

    /// Return the change that leaves the joint configuration.
    fn leave_joint(&self) -> PyResult<ConfigChange> {
        ConfigChange::new(&self.0, Step::LeaveJoint)
    }
}

fn unwrap_changes(changes: Many<ConfChangeSingle>) -> Vec<eraftpb::ConfChangeSingle> {
    changes.0.into_iter().map(|change| change.0).collect()
}

/// Return the tracker of a node that starts with the members in `conf_state`. `next_idx` is the index of the first
/// entry that this node, as the leader, would send to each member. Raises `ConfChangeError` if no changes can lead to
/// these members.
#[pyfunction]
#[pyo3(signature = (conf_state, *, next_idx: "int" = 1, max_inflight: "int" = 256))]
pub fn restore(conf_state: &Bound<'_, ConfState>, next_idx: u64, max_inflight: usize) -> PyResult<ProgressTracker> {
    use eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    check_inflight(max_inflight)?;
    let state = &conf_state.get().0;
    let steps = |ids: &[u64], kind: eraftpb::ConfChangeType| {
        ids.iter().map(|id| eraftpb::ConfChangeSingle { change_type: kind as i32, node_id: *id }).collect::<Vec<_>>()
    };
    let mut tracker = raft::ProgressTracker::new(max_inflight);
    let incoming = [
        steps(&state.voters_outgoing, RemoveNode),
        steps(&state.voters, AddNode),
        steps(&state.learners, AddLearnerNode),
        steps(&state.learners_next, AddLearnerNode),
    ];
    let mut simple = steps(&state.voters_outgoing, AddNode);
    let joint = (!simple.is_empty()).then(|| Step::EnterJoint(state.auto_leave, incoming.concat()));
    if joint.is_none() {
        simple = incoming.concat();
    }
    // One voter at a time: a change of several needs a joint configuration.
    for step in simple.into_iter().map(|change| Step::Simple(vec![change])).chain(joint) {
        step.apply(&mut tracker, next_idx).map_err(errors::to_py)?;
    }
    Ok(ProgressTracker(tracker))
}
