//! Routes the calls of a node's application to each group: to the local replica, or to a node that hosts one.

use std::collections::BTreeMap;

use super::ClaimNumbers;
use crate::engine::GroupId;
use crate::mutants::{self, Mutant};

/// The application's view of the cluster's table of groups, which follows the node's reports.
#[derive(Debug, Default)]
pub struct GroupRoutes {
    groups: BTreeMap<GroupId, KnownGroup>,
    /// The ids, by kind and name.
    ids: BTreeMap<String, BTreeMap<String, GroupId>>,
}

#[derive(Debug)]
struct KnownGroup {
    kind: String,
    name: String,
    route: Route,
    /// `None` until a replica uses locks.
    claims: Option<ClaimNumbers>,
}

/// Where a group's new commands and claims go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// To this node's replica.
    Replica,
    /// To a session on any host, which is a node with a replica.
    Host,
    /// To a session, at first on this node. Its replica is moving away: direct calls would hold the move up (rule G8),
    /// and the new replicas may still lag.
    HostHereFirst,
}

/// What the application must do about its replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Make a new state, and let it apply the group's log.
    Open,
    /// Drop the state.
    Close,
}

impl GroupRoutes {
    /// Records a group, whether this node has a replica, and whether that replica is moving away. Returns what the
    /// application must do if the replica has come or gone.
    pub fn record(
        &mut self,
        group: GroupId,
        kind: &str,
        name: &str,
        is_here: bool,
        is_leaving: bool,
    ) -> Option<ReplicaChange> {
        let known = self.groups.entry(group).or_insert_with(|| {
            self.ids.entry(kind.to_owned()).or_default().insert(name.to_owned(), group);
            KnownGroup { kind: kind.to_owned(), name: name.to_owned(), route: Route::Host, claims: None }
        });
        let was_here = known.route != Route::Host;
        known.route = match (is_here, is_leaving) {
            (false, _) => Route::Host,
            (true, true) => Route::HostHereFirst,
            (true, false) => Route::Replica,
        };
        (was_here != is_here).then_some(if is_here { ReplicaChange::Open } else { ReplicaChange::Close })
    }

    /// Forgets a removed group. Returns its kind and name, if it was known.
    pub fn remove(&mut self, group: GroupId) -> Option<(String, String)> {
        let KnownGroup { kind, name, .. } = self.groups.remove(&group)?;
        if let Some(ids) = self.ids.get_mut(&kind).filter(|ids| ids.get(&name) == Some(&group)) {
            ids.remove(&name);
        }
        Some((kind, name))
    }

    /// The id of the group with this name, and where its calls go.
    pub fn route(&self, kind: &str, name: &str) -> Option<(GroupId, Route)> {
        let group = *self.ids.get(kind)?.get(name)?;
        Some((group, self.groups.get(&group)?.route))
    }

    /// The kind and name of a group.
    pub fn name_of(&self, group: GroupId) -> Option<(&str, &str)> {
        self.groups.get(&group).map(|known| (known.kind.as_str(), known.name.as_str()))
    }

    /// The groups of one kind with their names and routes, oldest first.
    pub fn of_kind<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = (GroupId, &'a str, Route)> {
        let found = self.groups.iter().filter(move |(_, known)| known.kind == kind);
        found.map(|(group, known)| (*group, known.name.as_str(), known.route))
    }

    /// How many groups of this kind there are.
    pub fn count(&self, kind: &str) -> usize {
        self.ids.get(kind).map_or(0, BTreeMap::len)
    }

    /// The numbers for the claims of this node's newest replica of a group. Call this once for each replica that uses
    /// locks. A *claim* is a request for a lock. An unknown group gets a series of its own.
    pub fn claims_for_replica(&mut self, group: GroupId) -> ClaimNumbers {
        match self.groups.get_mut(&group) {
            Some(known) if !mutants::on(Mutant::RestartClaimNumbers) => {
                known.claims.get_or_insert_default().for_next_replica()
            }
            _ => ClaimNumbers::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_follows_a_replica_that_moves_away_and_back() {
        let mut routes = GroupRoutes::default();
        for (is_here, is_leaving, change, route) in [
            (false, false, None, Route::Host),
            (true, false, Some(ReplicaChange::Open), Route::Replica),
            (true, true, None, Route::HostHereFirst),
            (false, false, Some(ReplicaChange::Close), Route::Host),
            (true, true, Some(ReplicaChange::Open), Route::HostHereFirst),
            (true, false, None, Route::Replica),
        ] {
            assert_eq!(routes.record(7, "room", "a", is_here, is_leaving), change);
            assert_eq!(routes.route("room", "a"), Some((7, route)));
        }
        assert_eq!(routes.remove(7), Some(("room".into(), "a".into())));
        assert_eq!((routes.route("room", "a"), routes.count("room")), (None, 0));
    }

    #[test]
    fn n1_claim_numbers_continue_after_a_move() {
        let mut routes = GroupRoutes::default();
        routes.record(7, "room", "a", true, false);
        assert_eq!(routes.claims_for_replica(7).next_claim(), 1);
        routes.record(7, "room", "a", false, false);
        routes.record(7, "room", "a", true, false);
        assert_eq!(routes.claims_for_replica(7).next_claim(), 2);
    }
}
