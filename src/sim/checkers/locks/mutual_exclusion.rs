//! A lock has one holder at a time, by the simulator's own clock (rule L1). Fencing tokens grow (rule M4). Each tick
//! (firing) of a timer is claimed once (rule L2). Every machine that waits for a lock gets it in the end.
//!
//! Only an operator can take a lock from a holder that still relies on it, and only after the lock's time to live.
//!
//! Machines from `FIRST_REMOTE` on are clients without a replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::GroupId;
use crate::plan::Plan;
use crate::world::clock::{SECOND, Time};
use crate::world::network::{FIRST_REMOTE, MachineId};

pub struct LocksChecker {
    locks: BTreeMap<u64, LockState>,
    /// Whether work under a lock goes on after the process of its node has ended (rule L4).
    work_outlives_process: bool,
    /// How long after its request a lock may be released by force: its time to live, less the drift of clocks.
    forced_after: Time,
    /// Whether an operator has asked for the release of a client's lock. That closes the client's session, perhaps much
    /// later, and so ends whatever locks the client has by then. The locks that a node has disowned (rule L4) are
    /// listed as a client's, too.
    may_close_sessions: bool,
}

impl LocksChecker {
    pub fn new(plan: &Plan) -> Self {
        Self {
            locks: BTreeMap::new(),
            work_outlives_process: !plan.tuning.release_locks_on_exit,
            forced_after: plan.lock_ttl.unwrap_or(0) / 100 * 99,
            may_close_sessions: false,
        }
    }
}

#[derive(Default)]
struct LockState {
    /// Machines that wait for the lock or hold it.
    requested_by: BTreeSet<MachineId>,
    /// Machines that may rely on the lock, and until when: by then they have cancelled their work.
    held_by: BTreeMap<MachineId, Time>,
    /// Until when work goes on that a process has left behind.
    lingers_until: Time,
    /// The highest fencing token, and the machine that got it.
    newest: (u64, MachineId),
    /// When each machine last requested the lock, and when the holder of the highest token did.
    requested_at: BTreeMap<MachineId, Time>,
    newest_requested_at: Time,
    /// The tokens whose release an operator has asked for.
    forced: BTreeSet<u64>,
    /// When each tick was due, by its fencing token. Events do not come in the order of the tokens: a node may learn
    /// late that it has claimed a tick. A group that is created again inherits held locks (rule G7), but no ticks.
    ticks: BTreeMap<GroupId, BTreeMap<u64, u64>>,
}

impl LockState {
    fn remove_machine(&mut self, machine: MachineId) {
        self.requested_by.remove(&machine);
        self.held_by.remove(&machine);
    }
}

impl Checker for LocksChecker {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let machine = context.machine;
        let now = context.now;
        match event {
            MachineEvent::Stopped { .. } => {
                for lock in self.locks.values_mut() {
                    if self.work_outlives_process
                        && machine < FIRST_REMOTE
                        && let Some(until) = lock.held_by.get(&machine)
                    {
                        lock.lingers_until = lock.lingers_until.max(*until);
                    }
                    lock.remove_machine(machine);
                }
            }
            MachineEvent::RequestsLock { name } => {
                let lock = self.locks.entry(*name).or_default();
                lock.requested_by.insert(machine);
                lock.requested_at.insert(machine, now);
            }
            MachineEvent::ForcesRelease { name, token, is_of_client } => {
                self.locks.entry(*name).or_default().forced.insert(*token);
                self.may_close_sessions |= is_of_client;
            }
            MachineEvent::LeavesLock { name } => self.locks.entry(*name).or_default().remove_machine(machine),
            MachineEvent::RefusedLock { name } => {
                let is_free =
                    self.locks.get(name).is_none_or(|it| it.requested_by.iter().all(|other| *other == machine));
                if is_free {
                    return Err(format!("it is refused lock {name}, which no other client wants"));
                }
            }
            MachineEvent::HoldsLock { name: key, token, until } => {
                let lock = self.locks.entry(*key).or_default();
                // The newest holder only extends its lease. Any other report must be a new grant that overlaps no
                // earlier one, unless an operator may have released one of the two by force.
                if (*token, machine) != lock.newest {
                    let may_be_released = |(token, holder): (u64, MachineId), requested_at: Time| {
                        lock.forced.contains(&token) && now >= requested_at + self.forced_after
                            || self.may_close_sessions && (holder >= FIRST_REMOTE || self.work_outlives_process)
                    };
                    let requested_at = lock.requested_at.get(&machine).copied().unwrap_or(0);
                    // A holder may learn of its grant only after an operator has released it, and another machine has
                    // got the lock.
                    let is_superseded = *token < lock.newest.0 && may_be_released((*token, machine), requested_at);
                    let may_supersede = may_be_released(lock.newest, lock.newest_requested_at);
                    context.skips.count(Reason::ForcedRelease, is_superseded || may_supersede);
                    if is_superseded {
                        return Ok(());
                    }
                    if may_supersede {
                        (lock.held_by, lock.lingers_until) = (BTreeMap::new(), 0);
                    }
                    if *token <= lock.newest.0 {
                        let (newest, holder) = lock.newest;
                        return Err(format!(
                            "it holds lock {key} with token {token}, and machine {holder} had {newest}"
                        ));
                    }
                    if let Some((other, until)) = lock.held_by.iter().find(|(_, until)| **until > now) {
                        let left = (*until - now) as f64 / SECOND as f64;
                        return Err(format!(
                            "it holds lock {key}, which machine {other} holds for another {left:.3} s"
                        ));
                    }
                    if lock.lingers_until > now {
                        return Err(format!("it holds lock {key}, under which the work of an ended process goes on"));
                    }
                    (lock.newest, lock.newest_requested_at) = ((*token, machine), requested_at);
                }
                lock.held_by.insert(machine, *until);
            }
            MachineEvent::ClaimedTick { group, name: key, at_ns, token } => {
                let ticks = self.locks.entry(*key).or_default().ticks.entry(*group).or_default();
                // Due times must grow strictly with the tokens. Otherwise a tick was claimed twice, or out of order.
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

    /// A recovery creates a new cluster from one node's log. The other nodes stop only when they reach that cluster
    /// (rule M3), and may use their locks until then. Only fencing tokens protect against them, so their locks are no
    /// longer checked.
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        for lock in self.locks.values_mut() {
            kept.recovered.outsiders.iter().for_each(|machine| lock.remove_machine(*machine));
            // Ticks whose claims the recovered log has lost may be claimed again.
            lock.ticks.clear();
            lock.lingers_until = 0;
        }
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        let runs = |machine: &MachineId| {
            *machine >= FIRST_REMOTE || ending.healthy.iter().any(|(healthy, _)| healthy == machine)
        };
        for (key, lock) in &self.locks {
            if let Some(machine) = lock.requested_by.iter().find(|machine| runs(machine)) {
                return Err(format!("machine {machine} still waits for lock {key}, or holds it"));
            }
        }
        Ok(())
    }
}
