//! A lock has one holder at a time, by the simulator's own clock (rule L1). Fencing tokens grow (rule M4). Each tick
//! (firing) of a timer is claimed once (rule L2). Every machine that waits for a lock gets it in the end.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, EventContext, Kept, Verdict};
use crate::sim::clock::{Time, SECOND};
use crate::sim::event::{Ending, MachineEvent};
use crate::sim::network::{MachineId, REMOTES};

#[derive(Default)]
pub struct LocksChecker {
    names: BTreeMap<u64, Name>,
}

#[derive(Default)]
struct Name {
    /// Machines that wait for the lock or hold it.
    wanted_by: BTreeSet<MachineId>,
    /// Machines that may rely on the lock, and until when: by then they have cancelled their work.
    held_by: BTreeMap<MachineId, Time>,
    /// The highest fencing token, and the machine that got it.
    newest: (u64, MachineId),
    /// When each tick was due, by its fencing token. Events do not come in the order of the tokens: a node may learn
    /// late that it has claimed a tick.
    ticks: BTreeMap<u64, u64>,
}

impl Name {
    fn leaves(&mut self, machine: MachineId) {
        self.wanted_by.remove(&machine);
        self.held_by.remove(&machine);
    }
}

impl Checker for LocksChecker {
    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let (machine, now) = (context.machine, context.now);
        match event {
            MachineEvent::Stopped { .. } => self.names.values_mut().for_each(|name| name.leaves(machine)),
            MachineEvent::WantsLock { name } => {
                self.names.entry(*name).or_default().wanted_by.insert(machine);
            }
            MachineEvent::LeavesLock { name } => self.names.entry(*name).or_default().leaves(machine),
            MachineEvent::RefusedLock { name } => {
                let is_free = self.names.get(name).is_none_or(|it| it.wanted_by.iter().all(|other| *other == machine));
                if is_free {
                    return Err(format!("it is refused lock {name}, which no other client wants"));
                }
            }
            MachineEvent::HoldsLock { name: key, token, until } => {
                let name = self.names.entry(*key).or_default();
                if (*token, machine) != name.newest {
                    if *token <= name.newest.0 {
                        let (newest, whose) = name.newest;
                        return Err(format!(
                            "it holds lock {key} with token {token}, and machine {whose} had {newest}"
                        ));
                    }
                    if let Some((other, until)) = name.held_by.iter().find(|(_, until)| **until > now) {
                        let left = (*until - now) as f64 / SECOND as f64;
                        return Err(format!(
                            "it holds lock {key}, which machine {other} holds for another {left:.3} s"
                        ));
                    }
                    name.newest = (*token, machine);
                }
                name.held_by.insert(machine, *until);
            }
            MachineEvent::Ticked { name: key, at_ns, token } => {
                let ticks = &mut self.names.entry(*key).or_default().ticks;
                let earlier = ticks.range(..*token).next_back().filter(|(_, at)| **at >= *at_ns);
                let later = ticks.range(*token..).next().filter(|(_, at)| **at <= *at_ns);
                if let Some((other, at)) = earlier.or(later) {
                    let tick = format!("tick {at_ns} of {key} with token {token}");
                    return Err(format!("it claimed {tick}, and tick {at} was claimed with token {other}"));
                }
                ticks.insert(*token, *at_ns);
            }
            _ => {}
        }
        Ok(())
    }

    /// A recovery cannot stop the nodes that it leaves behind: only fencing tokens protect against them (rule M3).
    fn recovered(&mut self, kept: &Kept) -> Verdict {
        for name in self.names.values_mut() {
            kept.recovered.outsiders.iter().for_each(|machine| name.leaves(*machine));
            // Ticks whose claims the recovered log has lost may be claimed again.
            name.ticks.clear();
        }
        Ok(())
    }

    fn end(&mut self, ending: &Ending) -> Verdict {
        let runs =
            |machine: &MachineId| *machine >= REMOTES || ending.healthy.iter().any(|(healthy, _)| healthy == machine);
        for (key, name) in &self.names {
            if let Some(machine) = name.wanted_by.iter().find(|machine| runs(machine)).filter(|_| ending.recovers) {
                return Err(format!("machine {machine} still waits for lock {key}, or holds it"));
            }
        }
        Ok(())
    }
}
