//! Detects partial partitions: voters that run, but cannot reach each other (rule H3).
//!
//! Each voter reports the voters to which it has no connection. Of each pair with a broken link, one does not
//! count, so that all voters that count reach each other. Any majority of them can then commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::NodeId;
use crate::messages::ReplicaHealth;

/// Since when each link has been reported as broken, keyed by its two ends, the lower id first.
#[derive(Default)]
pub(in crate::node) struct PartialPartitions {
    since: BTreeMap<(NodeId, NodeId), Duration>,
    /// The links that have stayed broken. After a node starts or ends, its peers do not all notice that at the same
    /// time.
    lasting: Vec<(NodeId, NodeId)>,
}

impl PartialPartitions {
    /// Notes the links between the `running` nodes. One counts after `grace`; returns when the next one will.
    pub fn note(
        &mut self,
        running: &BTreeMap<NodeId, Option<&ReplicaHealth>>,
        now: Duration,
        grace: Duration,
    ) -> Option<Duration> {
        let reported = running.iter().flat_map(|(one, report)| {
            let unreached = report.iter().flat_map(|report| &report.unreached);
            unreached.filter(|other| running.contains_key(other)).map(move |other| (*one.min(other), *one.max(other)))
        });
        self.since = reported.map(|link| (link, self.since.get(&link).copied().unwrap_or(now))).collect();
        self.lasting = self.since.iter().filter(|(_, since)| **since + grace <= now).map(|(link, _)| *link).collect();
        self.since.values().map(|since| *since + grace).filter(|at| now < *at).min()
    }

    /// Chooses the voters that do not count, besides those that are `impaired` anyway: first the one with the most
    /// broken links.
    pub fn partitioned(&self, impaired: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        choose_ends(self.lasting.clone(), impaired)
    }

    /// As [`Self::partitioned`], but a link counts from its first report.
    pub fn possibly_partitioned(&self, impaired: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        choose_ends(self.since.keys().copied().collect(), impaired)
    }

    /// The running voters that this one cannot reach.
    pub fn unreached_by(&self, member: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let ends = self.lasting.iter().flat_map(|(one, other)| [(*one, *other), (*other, *one)]);
        ends.filter(move |(end, _)| *end == member).map(|(_, other)| other)
    }
}

/// Chooses one end of each of the broken `links` between voters that are not `impaired`.
fn choose_ends(mut links: Vec<(NodeId, NodeId)>, impaired: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
    links.retain(|(one, other)| !impaired(*one) && !impaired(*other));
    let mut chosen = BTreeSet::new();
    loop {
        let ends = || links.iter().flat_map(|(one, other)| [*one, *other]);
        let Some(worst) = ends().max_by_key(|id| (ends().filter(|end| end == id).count(), *id)) else {
            return chosen;
        };
        links.retain(|(one, other)| worst != *one && worst != *other);
        chosen.insert(worst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h3_few_voters_are_left_out_so_that_the_others_all_reach_each_other() {
        let report = ReplicaHealth { unreached: vec![3, 4, 9], ..ReplicaHealth::default() };
        let running = [(1, None), (2, Some(&report)), (3, None), (4, None), (5, None)].into();
        let (mut links, second) = (PartialPartitions::default(), Duration::from_secs(1));
        assert_eq!(links.note(&running, Duration::ZERO, second), Some(second));
        assert_eq!(links.partitioned(|_| false), [].into());
        assert_eq!(links.note(&running, second, second), None);
        assert_eq!((links.partitioned(|_| false), links.partitioned(|id| id == 2)), ([2].into(), [].into()));
        assert_eq!(links.unreached_by(2).collect::<Vec<_>>(), [3, 4]);
    }
}
