//! Applications that use locks. Each waits for a lock, works under it for a while, and releases it. An application
//! renews its leases while its event loop runs. It relies on a lease for as long as `aioraft.coordination` does, by a
//! clock that drifts (rule L1). A claim is one request for a lock: it first waits for the lock, and then holds it.

use std::collections::BTreeMap;

use super::clock::{Time, MS, SECOND};
use super::event::MachineEvent;
use super::machine::Process;
use super::network::{MachineId, ProcessId};
use super::plan::HEALED_AT;
use super::world::{ScheduledEvent, World};
use crate::engine::command::{Command, CommandKind};
use crate::engine::{Failure, Token, WatchUntil};
use crate::port::{ClaimAnswer, ClaimId, CoordinationAction, Proposal, Request};

/// A `Token` identifies a call. Calls about locks have tokens in this range. Clients' calls have lower tokens. Calls
/// for leadership transfers and membership changes have higher tokens.
const FIRST_TOKEN: Token = 1 << 46;
const END_TOKEN: Token = 1 << 47;

/// How many locks the applications and the clients without a replica share.
pub(super) const SHARED_LOCKS: u64 = 3;

/// Each lock with this or a higher number is requested only once, so its request must be granted without a wait.
pub(super) const FIRST_SINGLE_USE_LOCK: u64 = 1000;

/// The last locks are requested this long after the last fault, so that every application gets its lock before the run
/// ends.
const LAST_CLAIM_DELAY: Time = 4 * SECOND;

/// How many locks one application holds or waits for at the same time.
const CLAIMS_MAX: usize = 2;

/// For how long a node or a client relies on its lock, in thousandths of the lock's time to live. A tenth is reserved
/// for ending the work, and four thousandths for the drift between two clocks.
const LEASE_PER_MILLE: u64 = 1000 - 100 - 4;

/// The locks that one application holds or waits for.
#[derive(Default)]
pub struct ApplicationLocks {
    last_claim: ClaimId,
    claims: BTreeMap<ClaimId, Claim>,
    /// When the newest command that has renewed the leases was sent, by the machine's own clock.
    renewed_ns: u64,
    pending: BTreeMap<Token, LockCall>,
}

impl ApplicationLocks {
    /// How many commands are pending.
    pub fn open_calls(&self) -> usize {
        self.pending.values().filter(|call| !matches!(call, LockCall::Watch { .. })).count()
    }
}

struct Claim {
    name: u64,
    /// `None` while the claim waits for the lock.
    held: Option<HeldLock>,
}

/// What all applications that use locks share.
pub struct LockCalls {
    /// Their random generator.
    pub rng: fastrand::Rng,
    /// The last number given to a call or to the name of a new lock.
    pub count: u64,
}

impl LockCalls {
    /// A number that no call and no name has yet.
    pub fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }
}

struct HeldLock {
    token: u64,
    /// When the work under the lock ends.
    until: Time,
}

/// The purpose of a pending call about locks.
enum LockCall {
    Acquire { claim: ClaimId, sent_ns: u64 },
    Watch { claim: ClaimId },
    Renew { sent_ns: u64 },
    Tick { name: u64 },
    Release,
}

impl World {
    /// The application renews, releases and requests locks. Then it schedules its next turn.
    pub(super) fn maintain_locks(&mut self, pid: ProcessId) {
        let Some(ttl) = self.plan.lock_ttl else { return };
        let now_ns = self.machines[pid.machine].clock.now(self.now).boottime_ns;
        let runs = self.with_process(pid, |world, process| {
            world.release_finished_locks(pid.machine, process, now_ns, ttl);
            let locks = &process.application.locks;
            let is_renewing = locks.pending.values().any(|call| matches!(call, LockCall::Renew { .. }));
            if !locks.claims.is_empty() && !is_renewing && now_ns >= locks.renewed_ns + ttl / 3 {
                world.propose_lock_action(process, LockCall::Renew { sent_ns: now_ns }, &CoordinationAction::Renew);
            }
            let may_begin = !process.node.is_closing()
                && world.now < HEALED_AT + LAST_CLAIM_DELAY
                && world.plan.idle_period(world.now).is_none();
            if may_begin
                && process.application.locks.claims.len() < CLAIMS_MAX
                && world.callers.locks.rng.u32(0..4) == 0
            {
                world.request_lock(pid.machine, process, now_ns, ttl);
            }
        });
        if runs.is_some() {
            self.wake_soon(pid.machine);
            let pause = self.callers.locks.rng.u64(20..200) * MS;
            self.schedule(self.now + pause, ScheduledEvent::Locks(pid));
        }
    }

    fn request_lock(&mut self, machine: MachineId, process: &mut Process, now_ns: u64, ttl_ns: u64) {
        let locks = &mut process.application.locks;
        let mut name = self.callers.locks.rng.u64(0..SHARED_LOCKS);
        if self.plan.loses_answers && self.callers.locks.rng.bool() {
            name = FIRST_SINGLE_USE_LOCK + self.callers.locks.next_number();
        }
        if locks.claims.values().any(|claim| claim.name == name) {
            return;
        }
        locks.last_claim += 1;
        let claim = locks.last_claim;
        locks.claims.insert(claim, Claim { name, held: None });
        self.report(machine, &MachineEvent::RequestsLock { name });
        self.trace_lock(machine, name, || format!("waits with claim {claim}"));
        let action =
            CoordinationAction::Acquire { claim, name: name.to_string(), permits: 1, ttl_ns, note: String::new() };
        self.propose_lock_action(process, LockCall::Acquire { claim, sent_ns: now_ns }, &action);
    }

    /// Releases locks whose work is done or whose lease has ended. A simulated application never stops waiting for a
    /// lock.
    fn release_finished_locks(&mut self, machine: MachineId, process: &mut Process, now_ns: u64, ttl: Time) {
        let locks = &process.application.locks;
        let is_lost = now_ns >= locks.renewed_ns + lease(ttl);
        let gap = self.plan.idle_period(self.now);
        let is_done = |held: &HeldLock| gap.map_or(held.until <= self.now, |gap| !gap.keeps_locks);
        let is_over = |claim: &Claim| claim.held.as_ref().is_some_and(|held| is_lost || is_done(held));
        let over = locks.claims.iter().filter(|(_, claim)| is_over(claim)).map(|(id, claim)| (*id, claim.name));
        for (claim, name) in over.collect::<Vec<_>>() {
            process.application.locks.claims.remove(&claim);
            self.report(machine, &MachineEvent::LeavesLock { name });
            self.trace_lock(machine, name, || format!("releases claim {claim}{}", if is_lost { ", lost" } else { "" }));
            self.propose_lock_action(process, LockCall::Release, &CoordinationAction::Release { claim });
        }
    }

    fn propose_lock_action(&mut self, process: &mut Process, call: LockCall, action: &CoordinationAction) {
        let token = self.next_lock_token();
        process.application.locks.pending.insert(token, call);
        let command = Command::of(CommandKind::Coordination, &action.encode());
        process.queues.inbox.proposals.push(Proposal { token, command, deadline_ns: None });
    }

    fn next_lock_token(&mut self) -> Token {
        FIRST_TOKEN + self.callers.locks.next_number()
    }

    /// A call about locks was answered.
    pub(super) fn handle_lock_answer(
        &mut self,
        machine: MachineId,
        process: &mut Process,
        token: Token,
        answer: &ClaimAnswer,
    ) {
        let Some(call) = process.application.locks.pending.remove(&token) else { return };
        match (call, answer) {
            (LockCall::Acquire { claim, sent_ns }, answer) => {
                self.handle_renewal(machine, process, sent_ns);
                self.handle_claim_answer(machine, process, claim, answer);
            }
            (LockCall::Watch { claim }, answer) => self.handle_claim_answer(machine, process, claim, answer),
            (LockCall::Renew { sent_ns }, _) => self.handle_renewal(machine, process, sent_ns),
            (LockCall::Tick { name }, ClaimAnswer::Tick { tick, is_claimed: true, .. }) => {
                self.report(machine, &MachineEvent::ClaimedTick { name, at_ns: tick.at_ns, token: tick.token });
            }
            (LockCall::Tick { .. } | LockCall::Release, _) => {}
        }
    }

    /// A call about locks has failed. Returns `false` if `token` belongs to another kind of call.
    pub(super) fn handle_lock_failure(
        &mut self,
        machine: MachineId,
        process: &mut Process,
        token: Token,
        failure: &Failure,
    ) -> bool {
        if matches!(failure, Failure::AppliedWithoutResult { .. }) {
            // The node has installed a snapshot that contains the command, so the answer is lost. After an `Acquire`,
            // `Waits` makes the application watch its claim, and so learn the claim's state.
            self.handle_lock_answer(machine, process, token, &ClaimAnswer::Waits);
        }
        (FIRST_TOKEN..END_TOKEN).contains(&token)
    }

    fn handle_claim_answer(&mut self, machine: MachineId, process: &mut Process, claim: ClaimId, answer: &ClaimAnswer) {
        let Some(claim_state) = process.application.locks.claims.get_mut(&claim) else { return };
        let name = claim_state.name;
        match answer {
            ClaimAnswer::Holds(token) => {
                let longest = if self.now < HEALED_AT { 3 * SECOND } else { 50 * MS };
                let until = self.now + self.callers.locks.rng.u64(0..longest);
                claim_state.held = Some(HeldLock { token: *token, until });
                self.trace_lock(machine, name, || format!("holds claim {claim} with token {token}"));
                let now_ns = self.machines[machine].clock.now(self.now).boottime_ns;
                if now_ns >= process.application.locks.renewed_ns + lease(self.plan.lock_ttl.unwrap_or(0)) {
                    // The lease has already ended: the lock will be released unused.
                    return;
                }
                self.report_leases(machine, process);
                let at_ns = self.now / SECOND * SECOND;
                let keep_ns = if self.plan.loses_answers { 5 * SECOND } else { 0 };
                let action = CoordinationAction::Tick { claim, at_ns, is_replicated: false, is_done: false, keep_ns };
                self.propose_lock_action(process, LockCall::Tick { name }, &action);
            }
            ClaimAnswer::Waits => {
                if name >= FIRST_SINGLE_USE_LOCK {
                    self.report(machine, &MachineEvent::RefusedLock { name });
                }
                let token = self.next_lock_token();
                process.application.locks.pending.insert(token, LockCall::Watch { claim });
                process.queues.inbox.requests.push(Request::WatchClaim { token, claim, until: WatchUntil::Holds });
            }
            _ => {
                process.application.locks.claims.remove(&claim);
                self.report(machine, &MachineEvent::LeavesLock { name });
                self.trace_lock(machine, name, || format!("claim {claim} has expired"));
            }
        }
    }

    fn trace_lock(&mut self, machine: MachineId, name: u64, what: impl FnOnce() -> String) {
        self.trace
            .note(self.now, &[29, machine as u64, name], || format!("machine {machine}, lock {name}: {}", what()));
    }

    /// The command that was sent at `sent_ns` is applied: it has renewed all claims that had not expired.
    fn handle_renewal(&mut self, machine: MachineId, process: &mut Process, sent_ns: u64) {
        let now_ns = self.machines[machine].clock.now(self.now).boottime_ns;
        self.release_finished_locks(machine, process, now_ns, self.plan.lock_ttl.unwrap_or(0));
        let locks = &mut process.application.locks;
        locks.renewed_ns = locks.renewed_ns.max(sent_ns);
        self.report_leases(machine, process);
    }

    fn report_leases(&mut self, machine: MachineId, process: &Process) {
        let locks = &process.application.locks;
        let ends_ns = locks.renewed_ns + lease(self.plan.lock_ttl.unwrap_or(0));
        let until = self.machines[machine].clock.time_of(ends_ns);
        for (name, token) in locks.claims.values().filter_map(|claim| Some((claim.name, claim.held.as_ref()?.token))) {
            self.report(machine, &MachineEvent::HoldsLock { name, token, until });
        }
    }
}

/// For how long the holder of a lock relies on it after a renewal.
pub(super) fn lease(ttl: Time) -> Time {
    ttl / 1000 * LEASE_PER_MILLE
}
