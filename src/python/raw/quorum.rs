//! Majorities and joint majorities (section 6 of the paper).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pyo3::prelude::*;

use super::enums::{Member, VoteResult};
use crate::hints::Many;

type Acked = BTreeMap<u64, u64>;

fn compute_committed_index(config: &raft::MajorityConfig, acked: &Acked, groups: Option<&Acked>) -> (u64, bool) {
    let progress = acked.iter().map(|(id, index)| {
        let mut progress = raft::Progress::new(0, 0);
        progress.matched = *index;
        progress.commit_group_id = groups.and_then(|groups| groups.get(id)).copied().unwrap_or(0);
        (*id, progress)
    });
    config.committed_index(groups.is_some(), &progress.collect::<HashMap<_, _, _>>())
}

fn to_raft_config(voters: &BTreeSet<u64>) -> raft::MajorityConfig {
    raft::MajorityConfig::new(voters.iter().copied().collect())
}

/// A set of voters whose majority decides. An empty set agrees to everything.
#[pyclass(frozen, eq, hash, module = "aioraft.raw")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MajorityConfig(BTreeSet<u64>);

#[pymethods]
impl MajorityConfig {
    #[new]
    #[pyo3(signature = (voters = Many(Vec::new())))]
    fn new(voters: Many<u64>) -> Self {
        Self(voters.0.into_iter().collect())
    }

    /// The voters.
    #[getter]
    fn voters(&self) -> BTreeSet<u64> {
        self.0.clone()
    }

    /// Return the highest index that a majority has. `acked` maps each voter to the highest index that it has, and
    /// `groups` maps each voter to its commit group, such as its data centre. If there are two groups or more, the
    /// index must also have reached voters in at least two of them.
    #[pyo3(signature = (acked: "dict[int, int]", groups: "dict[int, int] | None" = None))]
    fn committed_index(&self, acked: Acked, groups: Option<Acked>) -> u64 {
        compute_committed_index(&to_raft_config(&self.0), &acked, groups.as_ref()).0
    }

    /// Return the result of these votes.
    #[pyo3(signature = (votes: "dict[int, bool]"))]
    fn vote_result(&self, votes: BTreeMap<u64, bool>) -> Member<VoteResult> {
        VoteResult::from_raft(to_raft_config(&self.0).vote_result(|id| votes.get(&id).copied()))
    }

    /// For pickle and copy.
    fn __getnewargs__(&self) -> (BTreeSet<u64>,) {
        (self.0.clone(),)
    }

    /// The number of voters.
    fn __len__(&self) -> usize {
        self.0.len()
    }

    /// Whether `id` is a voter.
    fn __contains__(&self, id: u64) -> bool {
        self.0.contains(&id)
    }

    /// Its voters.
    fn __repr__(&self) -> String {
        format!("MajorityConfig({:?})", Vec::from_iter(&self.0))
    }
}

/// Two sets of voters. A majority of each must agree. If `outgoing` is empty, only `incoming` counts.
#[pyclass(frozen, eq, hash, module = "aioraft.raw")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct JointConfig {
    /// The new voters.
    #[pyo3(get)]
    incoming: MajorityConfig,
    /// The old voters.
    #[pyo3(get)]
    outgoing: MajorityConfig,
}

#[pymethods]
impl JointConfig {
    #[new]
    #[pyo3(signature = (incoming, outgoing = Many(Vec::new())))]
    fn new(incoming: Many<u64>, outgoing: Many<u64>) -> Self {
        Self { incoming: MajorityConfig::new(incoming), outgoing: MajorityConfig::new(outgoing) }
    }

    /// All voters.
    #[getter]
    fn ids(&self) -> BTreeSet<u64> {
        self.incoming.0.union(&self.outgoing.0).copied().collect()
    }

    /// Whether there is only one voter.
    #[getter]
    fn is_singleton(&self) -> bool {
        self.outgoing.0.is_empty() && self.incoming.0.len() == 1
    }

    /// Return the highest index that both majorities have. See `MajorityConfig.committed_index`.
    #[pyo3(signature = (acked: "dict[int, int]", groups: "dict[int, int] | None" = None))]
    fn committed_index(&self, acked: Acked, groups: Option<Acked>) -> u64 {
        let index =
            |half: &MajorityConfig| compute_committed_index(&to_raft_config(&half.0), &acked, groups.as_ref()).0;
        index(&self.incoming).min(index(&self.outgoing))
    }

    /// Return the result of these votes: won if both majorities agree, lost if one of them cannot.
    #[pyo3(signature = (votes: "dict[int, bool]"))]
    fn vote_result(&self, votes: BTreeMap<u64, bool>) -> Member<VoteResult> {
        let halves = [&self.incoming, &self.outgoing].map(|half| half.vote_result(votes.clone()));
        let lost = halves.into_iter().find(|result| *result == VoteResult::LOST);
        lost.unwrap_or(if halves[0] == halves[1] { halves[0] } else { VoteResult::PENDING })
    }

    /// For pickle and copy.
    fn __getnewargs__(&self) -> (BTreeSet<u64>, BTreeSet<u64>) {
        (self.incoming.0.clone(), self.outgoing.0.clone())
    }

    /// Whether `id` is a voter in either set.
    fn __contains__(&self, id: u64) -> bool {
        self.incoming.0.contains(&id) || self.outgoing.0.contains(&id)
    }

    /// Its voters.
    fn __repr__(&self) -> String {
        format!("JointConfig({:?}, {:?})", Vec::from_iter(&self.incoming.0), Vec::from_iter(&self.outgoing.0))
    }
}
