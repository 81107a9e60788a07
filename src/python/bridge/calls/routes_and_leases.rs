//! `GroupRoutes`, `ClaimNumbers` and the margins of leases: the decisions of [`crate::caller`], for Python.
//!
//! A *claim* is a request for a lock, which first waits for the lock and then holds it.

use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::app_channel::ClaimId;
use crate::caller::{self, ReplicaChange, Route, lease, shards};
use crate::ids::GroupId;

/// Where a node's application finds each group. Any thread may use it. Private: use `aioraft.Node.groups`.
#[pyclass(frozen, module = "aioraft._core")]
pub struct GroupRoutes(Mutex<caller::GroupRoutes>);

#[pymethods]
impl GroupRoutes {
    #[new]
    fn new() -> Self {
        Self(Mutex::default())
    }

    /// Record what `Groups.follow` has reported. Return True if this node's replica must be opened, False if it must be
    /// closed, and otherwise None.
    fn record(&self, group: GroupId, kind: &str, name: &str, has_replica: bool, is_leaving: bool) -> Option<bool> {
        self.0.lock().record(group, kind, name, has_replica, is_leaving).map(|change| change == ReplicaChange::Open)
    }

    /// Forget a removed group. Return its kind and name, if it was known.
    fn remove(&self, group: GroupId) -> Option<(String, String)> {
        self.0.lock().remove(group)
    }

    /// Return None if the group is not known. Otherwise return its id, whether its calls go to a session instead of
    /// this node's replica, and whether that session tries this node first.
    fn route(&self, kind: &str, name: &str) -> Option<(GroupId, bool, bool)> {
        let (group, route) = self.0.lock().route(kind, name)?;
        Some((group, route != Route::Replica, route == Route::HostHereFirst))
    }

    /// Return the kind and name of a group, if it is known.
    fn name_of(&self, group: GroupId) -> Option<(String, String)> {
        self.0.lock().name_of(group).map(|(kind, name)| (kind.to_owned(), name.to_owned()))
    }

    /// Return the id and name of each group of this kind, oldest first, and whether this node has a replica.
    fn of_kind(&self, kind: &str) -> Vec<(GroupId, String, bool)> {
        self.0.lock().of_kind(kind).map(|(group, name, route)| (group, name.to_owned(), route != Route::Host)).collect()
    }

    /// Return how many groups of this kind there are.
    fn count(&self, kind: &str) -> usize {
        self.0.lock().count(kind)
    }

    /// Return the numbers for the claims of this node's newest replica of a group. Call this once for each replica.
    fn claims_for_replica(&self, group: GroupId) -> ClaimNumbers {
        ClaimNumbers(self.0.lock().claims_for_replica(group))
    }
}

/// Numbers the claims of a node, of a client's session, or of one replica of a group. Private.
#[pyclass(frozen, module = "aioraft._core")]
pub struct ClaimNumbers(caller::ClaimNumbers);

#[pymethods]
impl ClaimNumbers {
    #[new]
    fn new() -> Self {
        Self(caller::ClaimNumbers::default())
    }

    /// Return the number of a new claim.
    fn next_claim(&self) -> ClaimId {
        self.0.next_claim()
    }

    /// Record a claim that may still be in the group's table, and that this replica can no longer release.
    fn leave_over(&self, claim: ClaimId) {
        self.0.leave_over(claim);
    }

    /// Take the claims that earlier replicas have left over. This replica must release them.
    fn take_left_over(&self) -> Vec<ClaimId> {
        self.0.take_left_over()
    }
}

/// Return for how many seconds a holder relies on a lock with this `ttl`, from before it sent a renewal.
#[pyfunction]
pub fn lease_length(ttl: f64) -> f64 {
    seconds(lease::length_ns(ns(ttl)))
}

/// Return how many seconds of a lease must remain when work under it begins. `delay` is the expected delay of the
/// event loop, and `renewals` counts those that the claim has waited for.
#[pyfunction]
pub fn lease_initial_margin(ttl: f64, delay: f64, renewals: u32) -> f64 {
    seconds(lease::initial_margin_ns(ns(ttl), ns(delay), renewals))
}

/// Return when to renew. The newest applied command was sent at `renewed_at`, and the last renewal at `sent_at`. All
/// are in seconds.
#[pyfunction]
pub fn lease_renewal_due(ttl: f64, delay: f64, renewed_at: f64, sent_at: f64) -> f64 {
    seconds(lease::renewal_due_ns(ns(ttl), ns(delay), ns(renewed_at), ns(sent_at)))
}

/// Return the seconds between two checks of the leases, of which the shortest has this `ttl`.
#[pyfunction]
pub fn lease_check_interval(ttl: f64) -> f64 {
    seconds(lease::check_interval_ns(ns(ttl)))
}

/// Return the shards that the member `me` gives up, those that it takes, and whether it needs more. None if it is not
/// among the `members`.
#[pyfunction]
#[allow(clippy::needless_pass_by_value)] // PyO3 converts the lists
pub fn plan_shards(
    me: u64,
    members: Vec<u64>,
    holders: Vec<Option<u64>>,
    own: Vec<usize>,
) -> Option<(Vec<usize>, Vec<usize>, bool)> {
    shards::plan(me, &members, &holders, &own).map(|plan| (plan.give_up, plan.take, plan.wants_more))
}

/// The cast saturates: a negative number becomes 0.
fn ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}
