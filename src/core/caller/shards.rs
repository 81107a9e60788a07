//! Which shards a process takes, and which it gives up (rule L6).
//!
//! The *members* of a share are the holders of one name without a limit. Each shard is a lock of its own, so no plan,
//! however outdated, lets two processes run it. Plans are not replicated state: releases need not agree on them.
//!
//! A *share* is a workload that processes divide into shards. The *table* is the replicated state of all locks, as this
//! process last saw it. A member's *quota* is the number of shards that it should run.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::NodeId;
use crate::mutants::{self, Mutant};

/// What a member does next.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ShardPlan {
    /// The shards whose work it cancels. It releases each when that work has ended.
    pub give_up: Vec<usize>,
    /// The shards that it takes if they are still free.
    pub take: Vec<usize>,
    /// Whether it needs more than these, and must plan again when a shard's holder changes.
    pub wants_more: bool,
}

/// Plans for the member `me`; `None` if the table has lost it, and it must join again.
///
/// `members` are in the order in which they have joined, and `holders` has the holder of each shard. `own` are the
/// shards that this member runs or is taking, the oldest first.
pub fn plan(me: NodeId, members: &[NodeId], holders: &[Option<NodeId>], own: &[usize]) -> Option<ShardPlan> {
    // A process that joins again may still be listed from before.
    let mut listed = BTreeSet::new();
    let members = members.iter().copied().filter(|member| listed.insert(*member)).collect::<Vec<_>>();
    let Some(own_rank) = members.iter().position(|member| *member == me) else {
        return mutants::on(Mutant::PresenceNeverReturns).then(ShardPlan::default);
    };
    // The elder members get the remainder. So no quota grows when a member joins, and none shrinks when one leaves.
    let quota = |rank: usize| match mutants::on(Mutant::ShardsWithoutRemainder) {
        true => holders.len() / members.len(),
        false => holders.len().saturating_sub(rank).div_ceil(members.len()),
    };
    let Some(lacking) = quota(own_rank).checked_sub(own.len()) else {
        // The newest go first: a process that restarts gets back the shards that its exit has moved.
        let kept = if mutants::on(Mutant::ShardsAllMove) { 0 } else { quota(own_rank) };
        return Some(ShardPlan { give_up: own[kept..].to_vec(), ..ShardPlan::default() });
    };
    // The free shards go to the members in their order, so members with the same table do not collide.
    let mut counts = BTreeMap::<NodeId, usize>::new();
    holders.iter().flatten().for_each(|holder| *counts.entry(*holder).or_default() += 1);
    let lack_of = |(rank, member)| quota(rank).saturating_sub(counts.get(member).copied().unwrap_or(0));
    let for_elders = members[..own_rank].iter().enumerate().map(lack_of).sum();
    let own = own.iter().collect::<BTreeSet<_>>();
    let free = (0..holders.len()).filter(|shard| holders[*shard].is_none() && !own.contains(shard));
    let take = free.skip(for_elders).take(lacking).collect::<Vec<_>>();
    Some(ShardPlan { wants_more: take.len() < lacking, take, give_up: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All members plan from the same table, until none acts. Returns the shards that were taken.
    fn settle(members: &[NodeId], own: &mut BTreeMap<NodeId, Vec<usize>>, count: usize) -> Vec<usize> {
        own.retain(|member, _| members.contains(member));
        let mut taken = Vec::new();
        loop {
            let (mut holders, before) = (vec![None; count], own.clone());
            for (member, shard) in before.iter().flat_map(|(member, all)| all.iter().map(move |it| (member, it))) {
                assert_eq!(holders[*shard].replace(*member), None, "two members have taken shard {shard}");
            }
            for member in members {
                let own = own.entry(*member).or_default();
                let plan = plan(*member, members, &holders, own).unwrap();
                own.retain(|shard| !plan.give_up.contains(shard));
                own.extend(&plan.take);
                taken.extend(plan.take);
            }
            if *own == before {
                assert!(holders.iter().all(Option::is_some));
                assert!(own.values().all(|own| own.len().abs_diff(count / members.len()) <= 1));
                return taken;
            }
        }
    }

    #[test]
    fn l6_only_the_shards_of_a_member_that_leaves_or_joins_move() {
        for count in [1, 7, 64, 1024] {
            let (mut members, mut own) = ((1..=20).collect::<Vec<_>>(), BTreeMap::new());
            assert_eq!(settle(&members, &mut own, count).len(), count);
            for next in 21..60 {
                let left = own[&members.remove(next as usize * 7 % 20)].len();
                assert_eq!(settle(&members, &mut own, count).len(), left);
                members.push(next);
                assert_eq!(settle(&members, &mut own, count).len(), count / 20);
            }
        }
    }
}
