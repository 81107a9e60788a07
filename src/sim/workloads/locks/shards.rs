//! Applications that are present, and share shards. As in `aioraft.coordination`, each plans by [`shards::plan`], and
//! only when a watch or one of its own claims has ended.
//!
//! A *claim* is a request for a lock. An application is a member while it holds one of the unlimited permits of the
//! lock `MEMBERS`. Each shard is a lock of its own.

use super::{Claim, LockCall};
use crate::app_channel::{ClaimId, CoordinationAction, Request};
use crate::caller::shards;
use crate::checkers::event::MachineEvent;
use crate::engine::MAIN_LOG;
use crate::plan::LAST_CALLS;
use crate::world::World;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::machine::Process;
use crate::world::network::MachineId;

const MEMBERS: &str = "share:s";
const SHARDS: &str = "shard:s#";

/// The checkers know a shard by its number, and each presence by a number of its own from this one on.
const FIRST_PRESENCE: u64 = 1 << 40;

/// The claims are released this long after the last plan, when all applications have reported their shards.
const LEAVING_DELAY: Time = SECOND;

#[derive(Default)]
pub(super) struct Sharer {
    pub is_woken: bool,
    /// The claims at the last plan, and whether each held.
    planned_with: Option<Vec<(ClaimId, bool)>>,
    members: usize,
    has_ended: bool,
}

impl Claim {
    /// Whether it is held until further notice, or requested.
    fn is_wanted(&self) -> bool {
        self.held.as_ref().is_none_or(|held| held.until == Time::MAX)
    }
}

impl World {
    /// Plans again if a watch has ended or the claims have changed, and joins if the application is no member. From
    /// `LAST_CALLS` on, it only reports its shards, and then leaves.
    pub(super) fn maintain_shards(&mut self, machine: MachineId, process: &mut Process, now_ns: u64) {
        let locks = &mut process.application.locks;
        if self.now >= LAST_CALLS {
            if !std::mem::replace(&mut locks.sharer.has_ended, true) {
                let running = locks.claims.values().filter(|it| it.name < FIRST_PRESENCE && it.held.is_some()).count();
                self.report(machine, &MachineEvent::EndsSharing { running, members: locks.sharer.members });
            }
            let held = locks.claims.values_mut().filter_map(|claim| claim.held.as_mut());
            return held.for_each(|held| held.until = LAST_CALLS + LEAVING_DELAY);
        }
        let claims = locks.claims.iter().map(|(id, claim)| (*id, claim.held.is_some())).collect::<Vec<_>>();
        let is_first = locks.sharer.planned_with.is_none();
        let is_same = locks.sharer.planned_with.replace(claims.clone()) == Some(claims);
        if (!std::mem::take(&mut locks.sharer.is_woken) && is_same) || process.node.is_closing() {
            return;
        }
        if is_first || !self.plan_shards(machine, process, now_ns) {
            let is_joining = |claim: &Claim| claim.name >= FIRST_PRESENCE;
            if !process.application.locks.claims.values().any(is_joining) {
                let name = FIRST_PRESENCE + self.callers.locks.next_number();
                self.claim_for_share(process, name, now_ns);
            }
        }
    }

    /// Gives up and takes shards according to the node's lock table, and watches that table for changes. Returns false
    /// if the application is not a member.
    fn plan_shards(&mut self, machine: MachineId, process: &mut Process, now_ns: u64) -> bool {
        let table = process.node.main_log().engine.coordination();
        let [members, held] = [MEMBERS, SHARDS].map(|name| table.list_held(usize::MAX, Some(name)));
        let mut holders = vec![None; self.plan.shards];
        for shard in &held {
            holders[shard.name[SHARDS.len()..].parse::<usize>().expect("a number")] = Some(shard.holder.owner);
        }
        let locks = &mut process.application.locks;
        let own = locks.claims.values().filter(|claim| claim.name < FIRST_PRESENCE && claim.is_wanted());
        let own = own.map(|claim| claim.name as usize).collect::<Vec<_>>();
        let owners = members.iter().map(|member| member.holder.owner).collect::<Vec<_>>();
        locks.sharer.members = owners.len();
        let plan = shards::plan(self.machines[machine].node, &owners, &holders, &own);
        let wants_more = plan.as_ref().is_some_and(|plan| plan.wants_more);
        // The members are always watched, and the shards only while this application wants more of them.
        for (name, listed) in [(MEMBERS, &members), (SHARDS, &held)].into_iter().take(1 + usize::from(wants_more)) {
            if !locks.pending.values().any(|call| matches!(call, LockCall::Holders(it) if *it == name)) {
                let token = self.next_lock_token();
                let seen = listed.iter().map(|it| it.holder.token).collect();
                locks.pending.insert(token, LockCall::Holders(name));
                process.queues.inbox.requests.push(Request::WatchHolders { token, name: name.into(), seen });
            }
        }
        let Some(plan) = plan else { return false };
        if !plan.give_up.is_empty() {
            let kept = own.len() - plan.give_up.len();
            let members = owners.len();
            self.report(machine, &MachineEvent::GivesUpShards { kept, members });
        }
        let given_up = locks.claims.values_mut().filter(|claim| plan.give_up.contains(&(claim.name as usize)));
        // The work on a shard ends after a moment, and only then is its lock released.
        for held in given_up.filter_map(|claim| claim.held.as_mut()) {
            held.until = self.now + self.callers.locks.rng.u64(0..300) * MS;
        }
        plan.take.into_iter().for_each(|shard| self.claim_for_share(process, shard as u64, now_ns));
        true
    }

    /// Claims the shard `number`, or a presence if `number` is at least `FIRST_PRESENCE`.
    fn claim_for_share(&mut self, process: &mut Process, number: u64, sent_ns: u64) {
        let locks = &mut process.application.locks;
        let claim = locks.numbers.next_claim();
        let ttl_ns = self.lock_ttl(MAIN_LOG);
        locks.claims.insert(claim, Claim { name: number, held: None });
        locks.sharer.planned_with.get_or_insert_default().push((claim, false));
        let (name, permits) =
            if number < FIRST_PRESENCE { (format!("{SHARDS}{number}"), 1) } else { (MEMBERS.to_owned(), u32::MAX) };
        let action = CoordinationAction::Acquire { claim, name, permits, ttl_ns, note: String::new() };
        self.propose_lock_action(process, MAIN_LOG, LockCall::Acquire { claim, sent_ns }, &action);
    }
}
