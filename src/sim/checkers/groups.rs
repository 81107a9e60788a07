//! Groups besides the first one: each is created once, its replicas agree, and a proposal is applied at most once, and
//! only in the group to which it was made.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, EventContext, Kept, Verdict};
use crate::engine::GroupId;
use crate::sim::clock::SECOND;
use crate::sim::event::{Ended, Ending, MachineEvent};
use crate::sim::plan::HEALED;

/// A group counts as broken if it got at least this many calls after the cluster had time to recover, and answered
/// none. Fewer calls prove nothing, because some have short deadlines.
const SILENT: u64 = 6;

#[derive(Default)]
pub struct GroupsChecker {
    /// The newest group of each name.
    names: BTreeMap<String, GroupId>,
    /// Groups that a client has removed, or may have.
    removed: BTreeSet<GroupId>,
    /// For each proposed number: its group, and how its call has ended.
    calls: BTreeMap<u64, (GroupId, Option<Ended>)>,
    /// The number at each index of a group.
    applied: BTreeMap<(GroupId, u64), u64>,
    /// The group and index at which each number was applied.
    places: BTreeMap<u64, (GroupId, u64)>,
    /// A hash of each group's state after an index.
    digests: BTreeMap<(GroupId, u64), u64>,
    /// For each group: how many calls began, and how many were answered, after the cluster had time to recover.
    late: BTreeMap<GroupId, (u64, u64)>,
}

impl GroupsChecker {
    fn applied(&mut self, group: GroupId, index: u64, number: u64) -> Verdict {
        let first = *self.applied.entry((group, index)).or_insert(number);
        if first != number {
            return Err(format!("entry {index} of group {group} is {number} here, and {first} elsewhere"));
        }
        let place = *self.places.entry(number).or_insert((group, index));
        if place != (group, index) {
            return Err(format!("{number} was applied at entry {index} of group {group}, and at {place:?}"));
        }
        match self.calls.get(&number) {
            Some((called, Some(Ended::NotCommitted))) if *called == group => {
                Err(format!("{number} was applied to group {group}, though its call ended as not committed"))
            }
            Some((called, _)) if *called == group => Ok(()),
            called => Err(format!("{number} was applied to group {group}, and proposed to {called:?}")),
        }
    }
}

impl Checker for GroupsChecker {
    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let is_late = context.now > HEALED + 5 * SECOND;
        match event {
            MachineEvent::GroupRemoval { group } => {
                self.removed.insert(*group);
            }
            MachineEvent::GroupAdded { group, name } => {
                let newest = self.names.entry((*name).to_owned()).or_insert(*group);
                let older = (*newest).min(*group);
                *newest = (*newest).max(*group);
                if older != *newest && !self.removed.contains(&older) {
                    return Err(format!("there are two groups called {name}: {older} and {newest}"));
                }
            }
            MachineEvent::GroupCalled { group, number } => {
                self.calls.insert(*number, (*group, None));
                self.late.entry(*group).or_default().0 += u64::from(is_late);
            }
            MachineEvent::GroupApplied { group, index, number } => return self.applied(*group, *index, *number),
            MachineEvent::GroupReached { group, through, digest }
                if self.digests.entry((*group, *through)).or_insert(*digest) != digest =>
            {
                return Err(format!("through entry {through}, the state of group {group} differs elsewhere"));
            }
            MachineEvent::GroupCallEnded { number, how } => {
                let Some((group, ended)) = self.calls.get_mut(number) else { return Ok(()) };
                *ended = Some(*how);
                let is_answered = matches!(how, Ended::Answered { .. } | Ended::AppliedWithoutResult { .. });
                self.late.entry(*group).or_default().1 += u64::from(is_late && is_answered);
                if *how == Ended::NotCommitted && self.places.contains_key(number) {
                    return Err(format!("{number} was applied to group {group}, and its call ends as not committed"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A recovery may lose entries, and whole groups.
    fn recovered(&mut self, _: &Kept) -> Verdict {
        let calls = std::mem::take(&mut self.calls).into_iter().map(|(number, (group, _))| (number, (group, None)));
        let removed = std::mem::take(&mut self.removed);
        *self = Self { calls: calls.collect(), removed, ..Self::default() };
        Ok(())
    }

    fn end(&mut self, ending: &Ending) -> Verdict {
        if !ending.recovers {
            return Ok(());
        }
        let is_silent = |(calls, answered): (u64, u64)| calls >= SILENT && answered == 0;
        let is_gone = |group| self.removed.contains(group) || ending.lost.contains(group);
        let silent = self.late.iter().find(|(group, late)| is_silent(**late) && !is_gone(group));
        if let Some((group, (calls, _))) = silent {
            return Err(format!("none of {calls} late calls to group {group} was answered"));
        }
        let mut final_states = BTreeMap::<_, Vec<_>>::new();
        for (machine, groups) in &ending.groups {
            groups
                .iter()
                .for_each(|(group, final_state)| final_states.entry(group).or_default().push((machine, final_state)));
        }
        for (group, final_states) in final_states.into_iter().filter(|(group, _)| !ending.lost.contains(group)) {
            let is_one = final_states.windows(2).all(|pair| pair[0].1 == pair[1].1);
            if !is_one || final_states.len() != ending.replicas {
                let replicas = ending.replicas;
                return Err(format!(
                    "group {group} ends with {final_states:?}, and is to have {replicas} equal replicas"
                ));
            }
        }
        Ok(())
    }
}
