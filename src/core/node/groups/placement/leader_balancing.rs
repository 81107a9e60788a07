//! Balances the leaders of groups by load. Each node measures the load of the groups that it leads, and reports the sum
//! to its peers. A node with clearly more load than a peer transfers the leadership of some groups to that peer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::{GroupId, NodeId};

/// How often a node adds up its load. In this file, that is a *round*.
const ROUND: Duration = Duration::from_secs(1);

/// To balance the load, a node transfers at most one group in this many rounds. So the effect of one transfer is
/// measured before the next is chosen.
const ROUNDS_PER_TRANSFER: u32 = 3;

/// A group with less load counts as idle. All loads are in the unit of [`super::load::Load::per_s`].
const BUSY_LOAD_MIN: f64 = 1.0;

/// Smaller differences between two nodes do not matter.
const LOAD_MARGIN: f64 = 10.0;

/// A group whose leadership this node may transfer.
pub struct TransferCandidate {
    pub group: GroupId,
    pub load: f64,
    /// The other voters that are connected.
    pub voters: Vec<NodeId>,
}

/// What this node knows of the load of the leaders on each node.
#[derive(Debug, Default)]
pub struct LeaderBalancer {
    /// The groups that have had something to do lately. Only they are measured, so the others cost nothing.
    busy: BTreeSet<GroupId>,
    /// When the warm-up ends, and this node begins to report its load; `None` before its first round.
    warm_up_ends_at: Option<Duration>,
    next_round: Duration,
    rounds: u32,
    /// The load of the groups that this node leads.
    own_load: f64,
    /// The value of `own_load` that was last reported to the peers; `None` before the first report.
    reported: Option<u64>,
    /// The load that each peer has reported. Peers without a report are missing.
    peers: BTreeMap<NodeId, f64>,
    /// The load that this node has transferred to each peer since that peer's last report. A transfer can fail, so
    /// this is cleared before the next transfer.
    transferred_load: BTreeMap<NodeId, f64>,
    /// How many times this node has let busier nodes transfer first.
    skipped_choices: usize,
}

impl LeaderBalancer {
    /// A group has applied commands.
    pub fn note_work(&mut self, group: GroupId) {
        self.busy.insert(group);
    }

    /// Whether it is time to begin the next round with [`Self::measure`].
    pub fn is_due(&self, now: Duration) -> bool {
        now >= self.next_round
    }

    /// Begins a round. `load_of` returns the load of a group, and whether this node leads it. Returns this node's load
    /// if it has changed enough to be reported to the peers. After its start, a node first measures for `warm_up`.
    pub fn measure(
        &mut self,
        now: Duration,
        warm_up: Duration,
        load_of: impl Fn(GroupId) -> Option<(f64, bool)>,
    ) -> Option<u64> {
        self.next_round = now + ROUND;
        self.rounds = self.rounds.wrapping_add(1);
        let mut own_load = 0.0;
        self.busy.retain(|group| {
            let Some((load, leads)) = load_of(*group) else { return false };
            own_load += if leads { load } else { 0.0 };
            // A group whose load has decayed is no longer measured, until `note_work` adds it again.
            load >= BUSY_LOAD_MIN / 2.0
        });
        self.own_load = own_load;
        if self.may_choose() {
            self.transferred_load.clear();
        }
        if now < *self.warm_up_ends_at.get_or_insert(now + warm_up) {
            return None;
        }
        let new = own_load.round() as u64;
        let old = self.reported;
        let has_changed = old.is_none_or(|old| new.abs_diff(old) > old / 16 + 1);
        has_changed.then(|| *self.reported.insert(new))
    }

    /// The load that this node last reported. It is also sent to each peer that connects.
    pub fn reported_load(&self) -> Option<u64> {
        self.reported
    }

    /// A peer has reported the load of the groups that it leads.
    pub fn set_peer_load(&mut self, peer: NodeId, load: u64) {
        self.peers.insert(peer, load as f64);
        self.transferred_load.remove(&peer);
    }

    /// The connection to a peer is lost. When the peer returns, it may have a different load.
    pub fn forget_peer(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Whether this round may transfer a group: the warm-up is over, and the last transfer has had time to show.
    fn may_choose(&self) -> bool {
        self.reported.is_some() && self.rounds.is_multiple_of(ROUNDS_PER_TRANSFER)
    }

    /// A peer's reported load, plus what this node has transferred to it since; `None` without a report.
    fn load_of(&self, peer: NodeId) -> Option<f64> {
        Some(self.peers.get(&peer)? + self.transferred_load.get(&peer).unwrap_or(&0.0))
    }

    /// The groups to choose from in this round. There are none unless a transfer is allowed now, and a peer has much
    /// less load.
    pub fn transferable_groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        let has_choice =
            self.may_choose() && self.peers.values().any(|peer_load| is_much_busier(self.own_load, *peer_load));
        self.busy.iter().copied().filter(move |_| has_choice)
    }

    /// Returns the group to transfer in this round, and its next leader: the choice that best evens out the loads of
    /// the two nodes. Returns `None` unless a transfer clearly lowers this node's load.
    pub fn choose(&mut self, me: NodeId, candidates: &[TransferCandidate]) -> Option<(GroupId, NodeId)> {
        if !self.may_choose() {
            return None;
        }
        let mut best: Option<(f64, GroupId, NodeId)> = None;
        for TransferCandidate { group, load, voters } in candidates {
            for (to, peer_load) in voters.iter().filter_map(|to| Some((*to, self.load_of(*to)?))) {
                let gap = self.own_load - peer_load;
                // The other node must not become nearly as busy as this one was: it would transfer the group again.
                let helps =
                    is_much_busier(self.own_load, peer_load) && *load >= self.own_load / 32.0 && *load <= gap * 0.75;
                // This is proportional to how much the transfer lowers the sum of the two nodes' squared loads.
                let gain = load * (gap - load);
                if helps && best.is_none_or(|(most, ..)| gain > most) {
                    best = Some((gain, *group, to));
                }
            }
        }
        let Some((_, group, to)) = best else {
            self.skipped_choices = 0;
            return None;
        };
        // If all nodes chose the same idle node at once, it would become the busiest. So busier nodes transfer first.
        // They may have no group that is worth transferring, so this node skips only one choice for each of them.
        let peer_load = self.load_of(to).unwrap_or_default();
        let is_first = |(id, load): &(&NodeId, &f64)| **load > self.own_load || **load == self.own_load && **id < me;
        let busier_peers = self.peers.iter().filter(|it| is_much_busier(*it.1, peer_load) && is_first(it)).count();
        if self.skipped_choices < busier_peers {
            self.skipped_choices += 1;
            return None;
        }
        self.skipped_choices = 0;
        Some((group, to))
    }

    /// Whether a group with this load may go to its preferred leader `to`, which is chosen without regard to load. A
    /// busy group stays if `to` would then have clearly more load than this node.
    pub fn allows_transfer(&self, to: NodeId, load: f64) -> bool {
        let is_busy = self.reported.is_some() && load >= BUSY_LOAD_MIN;
        if !is_busy {
            return true;
        }
        let Some(peer_load) = self.load_of(to) else { return true };
        let peer_load = peer_load + load;
        let own_load = self.own_load - load;
        // The allowed difference is half of that in `is_much_busier`. With the full difference, a small change of load
        // could make `to` transfer the group back.
        peer_load - own_load <= (peer_load / 4.0 + LOAD_MARGIN) / 2.0
    }

    /// Records that this node transfers a group with this load to `to`.
    pub fn record_transfer(&mut self, to: NodeId, load: f64) {
        self.own_load -= load;
        *self.transferred_load.entry(to).or_default() += load;
    }
}

/// Whether a node is so much busier than another one that it should transfer groups to it.
fn is_much_busier(load: f64, other: f64) -> bool {
    load - other > load / 4.0 + LOAD_MARGIN
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::engine::preferred_leader;
    use crate::node::LOAD_WARM_UP;

    /// The fewest seconds between two moves of a group.
    const TRANSFER_INTERVAL_S: u64 = 10;

    /// Nodes that do what `Node::tick_groups` does, once per second.
    struct Cluster {
        nodes: BTreeMap<NodeId, LeaderBalancer>,
        /// The load of each group, its voters, its leader, and since when it leads.
        groups: BTreeMap<GroupId, (f64, Vec<NodeId>, NodeId, u64)>,
        second: u64,
        transfers: Vec<(u64, GroupId, NodeId)>,
    }

    impl Cluster {
        fn new(nodes: u64, groups: impl IntoIterator<Item = (GroupId, f64, Vec<NodeId>, NodeId)>) -> Self {
            let nodes = (1..=nodes).map(|id| (id, LeaderBalancer::default())).collect();
            let groups = groups.into_iter().map(|(group, load, voters, leader)| (group, (load, voters, leader, 0)));
            Self { nodes, groups: groups.collect(), second: 0, transfers: Vec::new() }
        }

        fn run(&mut self, seconds: u64) {
            for _ in 0..seconds {
                self.second += 1;
                let ids = self.nodes.keys().copied().collect::<Vec<_>>();
                let mut reports = Vec::new();
                // All nodes decide before they receive the new reports.
                for id in ids {
                    reports.extend(self.tick(id).map(|load| (id, load)));
                }
                for (from, load) in reports {
                    self.nodes
                        .iter_mut()
                        .filter(|(id, _)| **id != from)
                        .for_each(|(_, node)| node.set_peer_load(from, load));
                }
            }
        }

        fn tick(&mut self, me: NodeId) -> Option<u64> {
            let node = self.nodes.get_mut(&me).unwrap();
            self.groups.keys().for_each(|group| node.note_work(*group));
            let report = node.measure(Duration::from_secs(self.second), LOAD_WARM_UP, |group| {
                let (load, _, leader, _) = &self.groups[&group];
                Some((*load, *leader == me))
            });
            let may_transfer = |(_, _, leader, since): &&(f64, Vec<NodeId>, NodeId, u64)| {
                *leader == me && self.second >= since + TRANSFER_INTERVAL_S
            };
            let candidates = node.transferable_groups().filter_map(|group| {
                let (load, voters, ..) = self.groups.get(&group).filter(may_transfer)?;
                Some(TransferCandidate {
                    group,
                    load: *load,
                    voters: voters.iter().copied().filter(|id| *id != me).collect(),
                })
            });
            let candidates = candidates.collect::<Vec<_>>();
            let chosen = node.choose(me, &candidates);
            for (group, it) in &mut self.groups {
                let to = chosen.filter(|(chosen, _)| chosen == group).map(|(_, to)| to);
                let preferred = preferred_leader(*group, &it.1)
                    .filter(|preferred| *preferred != me && node.allows_transfer(*preferred, it.0));
                let Some(to) = to.or(preferred).filter(|_| may_transfer(&&*it)) else { continue };
                node.record_transfer(to, it.0);
                (it.2, it.3) = (to, self.second);
                self.transfers.push((self.second, *group, to));
            }
            report
        }

        fn loads(&self) -> Vec<f64> {
            let of = |id| self.groups.values().filter(|it| it.2 == id).map(|it| it.0).sum::<f64>();
            self.nodes.keys().map(|id| of(*id)).collect()
        }
    }

    /// The `count` lowest group ids whose preferred leader is node 1 of three.
    fn groups_preferring_node_1(count: usize) -> impl Iterator<Item = GroupId> {
        (2..).filter(|group| preferred_leader(*group, &[1, 2, 3]) == Some(1)).take(count)
    }

    #[test]
    fn busy_groups_leave_the_busiest_node() {
        let groups = groups_preferring_node_1(6).map(|group| (group, 100.0, vec![1, 2, 3], 1));
        let mut cluster = Cluster::new(3, groups);
        cluster.run(29);
        assert_eq!(cluster.loads(), [600.0, 0.0, 0.0], "the nodes do not know their loads yet");
        cluster.run(60);
        assert_eq!(cluster.loads(), [200.0, 200.0, 200.0]);
        assert_eq!(cluster.transfers.len(), 4, "each move helps: {:?}", cluster.transfers);
        let moves = cluster.transfers.len();
        cluster.run(1000);
        assert_eq!(cluster.transfers.len(), moves, "no busy group goes back to its preferred leader");
        cluster.groups.values_mut().for_each(|it| it.0 = 0.1);
        cluster.run(60);
        assert!(cluster.groups.values().all(|it| it.2 == 1), "idle groups return to their preferred leader");
    }

    #[test]
    fn an_even_load_and_a_single_busy_group_stay() {
        let voters = vec![1, 2, 3];
        let at = |group, load| (group, load, voters.clone(), preferred_leader(group, &voters).unwrap());
        let mut even = Cluster::new(
            3,
            (1..=3).flat_map(|id| {
                let of = (2..).filter(move |group| preferred_leader(*group, &[1, 2, 3]) == Some(id));
                of.take(5).map(move |group| (group, 95.0 + id as f64 * 5.0, vec![1, 2, 3], id))
            }),
        );
        even.run(1000);
        assert_eq!(even.transfers, []);
        let mut single = Cluster::new(3, [at(2, 5000.0)]);
        single.run(1000);
        assert_eq!(single.transfers, [], "a transfer would only make another node just as busy");
    }

    #[test]
    fn transfers_stop_under_constant_load() {
        for seed in 0..100 {
            let mut rng = Rng::with_seed(seed);
            let nodes = rng.u64(2..8);
            let replicas = rng.usize(2..=nodes.min(5) as usize);
            let groups = (0..rng.u64(1..60)).map(|group| {
                let mut voters = (1..=nodes).collect::<Vec<_>>();
                rng.shuffle(&mut voters);
                voters.truncate(replicas);
                let load = 10f64.powf(rng.f64() * 4.0 - 1.0);
                (group + 2, load, voters.clone(), voters[0])
            });
            let groups = groups.collect::<Vec<_>>();
            let mut cluster = Cluster::new(nodes, groups);
            cluster.run(300);
            let (before, loads) = (cluster.transfers.len(), cluster.loads());
            cluster.run(300);
            let later = &cluster.transfers[before..];
            assert_eq!(later, [], "seed {seed}: {loads:?}, then {:?}", cluster.loads());
        }
    }

    #[test]
    fn a_peer_that_reports_no_load_gets_the_groups_whose_preferred_leader_it_is() {
        let mut node = LeaderBalancer::default();
        let measure = |node: &mut LeaderBalancer, second| {
            node.measure(Duration::from_secs(second), LOAD_WARM_UP, |_| Some((100.0, true)))
        };
        (2..12).for_each(|group| node.note_work(group));
        assert_eq!(measure(&mut node, 0), None);
        assert_eq!(measure(&mut node, 30), Some(1000));
        assert_eq!(measure(&mut node, 31), None, "nothing has changed");
        measure(&mut node, 32);
        node.set_peer_load(2, 2000);
        assert!(node.allows_transfer(3, 100.0) && !node.allows_transfer(2, 100.0) && node.allows_transfer(2, 0.5));
        node.forget_peer(2);
        assert!(node.allows_transfer(2, 100.0));
        assert_eq!(node.choose(1, &[TransferCandidate { group: 2, load: 100.0, voters: vec![2, 3] }]), None);
    }
}
