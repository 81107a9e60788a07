//! The engine's main loop: [`Engine::poll`] does the work that is due, and the other methods say when to poll again.

use raft::StateRole;

use crate::engine::apply::cluster_time::Now;
use crate::engine::{CallEnd, Effect, Engine, Fault};

/// The most bytes of committed entries in one Ready (raft-rs's batch of work), and in one poll. A starting node replays
/// its log in steps of this size, so that the application works on one step while the engine applies the next.
pub(super) const APPLIED_BYTES_PER_POLL: u64 = 512 << 10;

/// The most Readies in one poll. The node handles new events before the next poll.
const READIES_PER_POLL: usize = 64;

impl Engine {
    /// Does the work that is due. Returns its effects, to be run in order.
    pub fn poll(&mut self, now: Now) -> Result<Vec<Effect>, Fault> {
        self.run_timers(now);
        self.has_more = self.handle_readies(now)?;
        self.release_cached_entries();
        // These steps depend on what the Readies have applied. Each does nothing unless it has work: the end of the
        // replay at startup or of a new replica's catch-up, a postponed leadership transfer to this node, a repair of
        // the application's state, or a version upgrade.
        self.finish_replay();
        self.finish_first_catch_up();
        self.resume_takeover();
        self.continue_repairs(now.boottime_ns);
        self.continue_upgrades();
        self.request_snapshot_if_due();
        self.publish_leadership();
        if let Some(error) = self.take_read_failure() {
            return Err(error.into());
        }
        // This comes last, because it writes cluster time into the messages that the earlier steps have queued.
        self.share_time(now);
        Ok(std::mem::take(&mut self.effects))
    }

    /// Advances the clocks, and acts on the deadlines that have passed.
    fn run_timers(&mut self, now: Now) {
        self.calls.proposals.set_time(now.boottime_ns);
        self.cluster_clock.advance(now.boottime_ns);
        self.expire(now);
        self.save_time_if_closing(now);
        self.poll_while_hibernating();
        self.campaign_early_if_due(now);
        // Appends to a follower wait while its connection changes, so that they stay in order.
        self.peers.route_changes.resume_followers(&mut self.raw);
    }

    /// Gives raft-rs its input and handles the resulting Ready, until raft-rs has none. Returns true if a limit has
    /// ended the loop earlier.
    fn handle_readies(&mut self, now: Now) -> Result<bool, Fault> {
        let applied_bytes_limit = self.applier.applied_bytes + self.applied_bytes_per_poll;
        for _ in 0..READIES_PER_POLL {
            self.confirm_durable_readies();
            self.submit_calls(now)?;
            if let Some(leading) = &mut self.leader_state {
                leading.broadcast.send_if_due(&mut self.raw, now);
            }
            if !self.raw.has_ready() {
                return Ok(false);
            }
            self.take_ready()?;
            if self.applier.applied_bytes >= applied_bytes_limit {
                break;
            }
        }
        Ok(true)
    }

    /// Passes the waiting leadership transfers, proposals and reads to raft-rs.
    fn submit_calls(&mut self, now: Now) -> Result<(), Fault> {
        self.continue_transfer();
        // Some commands are held back until they are safe to propose.
        self.release_held_commands();
        self.release_deferred();
        self.send_proposals(now)?;
        for (token, failure) in self.calls.proposals.take_ended() {
            self.effects.push(Effect::Ended(token, CallEnd::Failed(failure)));
        }
        self.start_read_round(now);
        Ok(())
    }

    /// Frees the entries that the application has received, and that a leader need not send to any follower. A small
    /// cache is left as it is, for readers of the log and for a next leader.
    fn release_cached_entries(&mut self) {
        if !self.raw.store().cache.exceeds_tail() {
            return;
        }
        let mut index = self.applier.queue.delivered().min(self.applied());
        if self.raw.raft.state == StateRole::Leader {
            for (_, peer) in self.raw.raft.prs().iter() {
                index = index.min(peer.matched);
            }
        }
        self.raw.mut_store().cache.release(index);
    }

    /// Whether the last poll left work. If so, poll again after handling new events.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// How many of the next ticks only advance counters, unless an event comes. The node may sleep through these ticks,
    /// if it delivers them to the engine before it handles the next event. A follower sleeps through at most half of
    /// the ticks until its election timeout. So if its process was paused, the late ticks start no election before the
    /// leader's heartbeat can arrive.
    pub fn idle_ticks(&self) -> usize {
        let raft = &self.raw.raft;
        let has_entries_to_append = self.leader_state.as_ref().is_some_and(|leading| {
            // A tick retries a refused entry for cluster time, and counts the wait of deferred membership changes.
            let is_refused = leading.time_entry.is_some_and(|entry| !entry.is_appended);
            is_refused || !leading.changes.deferred().is_empty()
        });
        let has_pending_work = self.has_pending_calls() || !self.peers.forwarded.is_empty() || has_entries_to_append;
        if has_pending_work || self.writes.is_commit_unsaved || raft.leader_id == raft::INVALID_ID {
            return 0;
        }
        let until_election = raft.election_timeout().saturating_sub(raft.election_elapsed);
        match raft.state {
            StateRole::Leader => {
                let until_heartbeat = raft.heartbeat_timeout().saturating_sub(raft.heartbeat_elapsed());
                until_heartbeat.min(until_election).saturating_sub(1)
            }
            // The next heartbeat ends the sleep.
            StateRole::Follower => (until_election / 2).min(2 * raft.heartbeat_timeout()),
            StateRole::Candidate | StateRole::PreCandidate => 0,
        }
    }

    /// When to poll if no event comes, in nanoseconds of boottime, or `u64::MAX`.
    pub fn wakes_at_ns(&self) -> u64 {
        self.next_deadline_ns().min(self.next_timer_ns())
    }

    /// When the next timer of this replica is due, in nanoseconds of boottime, or `u64::MAX`. There are timers for a
    /// campaign before the election timeout, for a broadcast of the commit index, for a read round, and for a time
    /// entry (an entry that only brings the leader's time to the replicas, for example so that a lease expires).
    pub(in crate::engine) fn next_timer_ns(&self) -> u64 {
        let leader_due_ns = match &self.leader_state {
            Some(leading) if self.raw.raft.state == StateRole::Leader => {
                self.time_entry_due_ns(leading).min(leading.broadcast.due_ns())
            }
            _ => u64::MAX,
        };
        self.elections
            .early_campaign
            .due_ns()
            .min(leader_due_ns)
            .min(self.time_request_due_ns())
            .min(self.calls.reads.next_round_ns())
    }
}
