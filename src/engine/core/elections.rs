//! When this node campaigns: after an election timeout, after its leader's process has ended, or in a new cluster.

use raft::eraftpb::{Message, MessageType};
use raft::StateRole;

use super::{Engine, EngineSettings};
use crate::engine::election_timeout::ElectionTimeout;
use crate::engine::persist::Persist;
use crate::engine::succession::Succession;
use crate::engine::time::Now;
use crate::engine::{Effect, Leadership, NodeId};
use crate::mutants::{self, Mutant};

/// While the pre-vote of a cluster's first election is undecided, it is repeated after this many ticks.
const FIRST_ELECTION_RETRY_TICKS: usize = 8;

/// When this node campaigns, and the current leader.
pub(super) struct Elections {
    pub timeout: ElectionTimeout,
    pub succession: Succession,
    /// In a new cluster: the remaining ticks in which this node campaigns without waiting for an election timeout.
    pub first_election_ticks: usize,
    /// The last request for a pre-vote that this node refused because it had a leader. The candidate may have detected
    /// the end of that leader's process earlier. Once this node detects the end too, it handles the request again.
    pub refused: Option<Box<Message>>,
    /// The term and the leader, as last reported to the application.
    pub leadership: Leadership,
}

impl Elections {
    pub fn new(settings: &EngineSettings, first_election_ticks: usize) -> Self {
        let timeout = ElectionTimeout::new(settings.seed, settings.election_ticks);
        let succession = Succession::new(settings.seed, settings.election_timeout_ns);
        Self { timeout, succession, first_election_ticks, refused: None, leadership: Leadership::default() }
    }
}

impl Engine {
    /// Handles a tick, the unit of election and heartbeat timeouts.
    pub fn handle_tick(&mut self) {
        if self.calls.proposals.is_blocked() {
            self.return_own_changes();
        }
        self.calls.proposals.tick();
        self.calls.reads.tick();
        self.snapshots.tick();
        self.raw.mut_store().begins_with_snapshot = !self.snapshots.is_overdue(self.settings.election_ticks);
        self.snapshots.catch_up.tick(self.raw.raft.prs(), self.settings.election_ticks as u64);
        self.compact_what_was_kept();
        self.transfers.tick(self.raw.raft.raft_log.committed);
        self.tick_leader();
        self.tick_rest();
        if self.writes.is_commit_behind {
            self.writes.is_commit_behind = false;
            let hard_state = Some(self.raw.store().hard_state.clone());
            self.effects.push(Effect::Persist(Persist { hard_state, ..Default::default() }));
        }
        let raft = &self.raw.raft;
        if self.cannot_campaign() {
            return;
        }
        // `promotable` excludes learners, which raft-rs would let campaign.
        if self.elections.first_election_ticks > 0 && raft.leader_id == raft::INVALID_ID && raft.promotable() {
            self.elections.first_election_ticks -= 1;
            // Peers that had not formed the cluster yet ignored the last request. A candidate that has won the pre-vote
            // continues.
            let again = raft.state == StateRole::PreCandidate
                && self.elections.first_election_ticks % FIRST_ELECTION_RETRY_TICKS == 0;
            if raft.state == StateRole::Follower || again {
                // If a membership change may be unapplied, this does nothing, and the election timeout decides.
                self.campaign();
            }
        }
        self.elections.timeout.renew(&mut self.raw.raft);
        let raft = &self.raw.raft;
        let is_early = raft.election_elapsed + 1 < raft.randomized_election_timeout();
        if raft.state == StateRole::Leader || is_early || !raft.promotable() {
            self.raw.tick();
        } else {
            // `election_elapsed` is reset only if the campaign starts. While it is below the election timeout, raft-rs
            // refuses the pre-votes of others as long as it remembers a leader, even one that has failed.
            self.raw.raft.election_elapsed += 1;
            if self.campaign() {
                self.raw.raft.election_elapsed = 0;
            }
        }
    }

    /// Starts a pre-vote. Returns false, and does nothing, if a committed entry that is not applied here may change the
    /// voters: this node would count the votes of the former voters.
    ///
    /// raft-rs' own check (`hup`) reads all unapplied entries, which after a start is the whole log. `LogView`
    /// remembers the last change of the voters instead.
    pub(super) fn campaign(&mut self) -> bool {
        if mutants::on(Mutant::CampaignDuringInstall) {
            return self.raw.campaign().is_ok();
        }
        let raft = &mut self.raw.raft;
        let log = &raft.raft_log;
        let has_all = log.applied >= log.committed;
        // Entries that are in no Ready yet are not in `store`.
        let is_known = log.unstable.entries.is_empty() && log.store.last_change() <= log.applied;
        if has_all || is_known {
            raft.campaign(raft::CAMPAIGN_PRE_ELECTION);
        }
        has_all || is_known
    }

    /// Whether raft-rs would panic if it campaigned now.
    ///
    /// Until an installed snapshot is durable, raft-rs would look in the log for entries that are only in the snapshot.
    /// And a sole voter wins in the same step, in which its whole log must be durable.
    pub(super) fn cannot_campaign(&self) -> bool {
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let has_unsynced_writes = !self.writes.queue.is_empty() || log.persisted != log.last_index();
        // A joint configuration can have a sole voter too: if two learners are added at once, for example.
        let is_sole = raft.promotable() && raft.prs().conf().voters().ids().iter().all(|voter| voter == self.id);
        (is_sole && has_unsynced_writes && raft.state != StateRole::Leader)
            || (self.writes.snapshot.is_some() && !mutants::on(Mutant::CampaignDuringInstall))
    }

    /// The process of this peer has ended (`transport::peer::ended`). If the peer led, this node forgets its leader and
    /// soon starts a pre-vote. Returns whether the peer led.
    ///
    /// Term and vote stay, so safety does not depend on whether the process has really ended. Nodes that still receive
    /// heartbeats refuse the pre-vote, so a mistaken node deposes no leader.
    pub fn handle_ended(&mut self, peer: NodeId) -> bool {
        let raft = &mut self.raw.raft;
        let has_led = raft.state == StateRole::Follower && raft.leader_id == peer;
        if has_led {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
            // The voters take turns in the order of their ids, beginning after the leader's.
            let place = |id: NodeId| id.wrapping_sub(peer);
            let is_earlier = |id: &NodeId| *id != peer && place(*id) < place(self.id);
            let voters = raft.prs().conf().voters().ids();
            let earlier = voters.iter().filter(|id| self.peers.routes.contains(id) && is_earlier(id)).count();
            self.elections.succession.begin(earlier as u64);
            if let Some(request) = self.elections.refused.take() {
                // An error only means that the request is refused again.
                let _ = self.handle_message(request.from, *request);
            }
        }
        has_led
    }

    /// Takes note of a message that may decide who campaigns next.
    pub(super) fn notice_candidate(&mut self, message: &Message) {
        let raft = &self.raw.raft;
        let is_pre_vote = message.msg_type == MessageType::MsgRequestPreVote as i32;
        if !is_pre_vote && message.msg_type != MessageType::MsgRequestVote as i32 {
            if message.from == raft.leader_id {
                self.elections.refused = None;
            }
            return;
        }
        if raft.raft_log.is_up_to_date(message.index, message.log_term) {
            self.elections.succession.give_way();
        } else {
            self.elections.succession.move_up();
        }
        if is_pre_vote && raft.leader_id != raft::INVALID_ID {
            self.elections.refused = Some(Box::new(message.clone()));
        }
    }

    /// Campaigns if the leader's process has ended and the pause of [`Succession`] is over.
    pub(super) fn succeed_ended_leader(&mut self, now: Now) {
        let raft = &self.raw.raft;
        if raft.leader_id != raft::INVALID_ID {
            return self.elections.succession.end();
        }
        if !self.elections.succession.is_due(now.boottime_ns) {
            return;
        }
        if self.cannot_campaign() {
            return self.elections.succession.look_again(now.boottime_ns);
        }
        // A candidate that no voter has refused may still win.
        let may_still_win = raft.state == StateRole::Candidate && raft.prs().tally_votes().1 == 0;
        if raft.promotable() && !may_still_win && !self.campaign() {
            return self.elections.succession.look_again(now.boottime_ns);
        }
        self.elections.succession.attempted();
    }

    pub(super) fn publish_leadership(&mut self) {
        let raft = &self.raw.raft;
        let leader = (raft.leader_id != raft::INVALID_ID).then_some(raft.leader_id);
        if (raft.term, leader) == (self.elections.leadership.term, self.elections.leadership.leader) {
            return;
        }
        self.elections.leadership = Leadership { term: raft.term, leader, leading_from: None };
        self.effects.push(Effect::Leadership(self.elections.leadership));
        self.calls.reads.restart_rounds();
        self.calls.obstacles.refusal = None;
        self.calls.proposals.leader_changed();
        if leader.is_some() {
            self.elections.first_election_ticks = 0;
        }
    }

    /// A leader that is no longer a voter stops leading, and asks the voter with the longest log to campaign at once
    /// (rule M2).
    pub(super) fn step_down(&mut self) {
        let raft = &mut self.raw.raft;
        let term = raft.term;
        let voters = raft.prs().conf().voters().ids();
        let matched = |voter| raft.prs().get(voter).map(|progress| (progress.matched, voter));
        let furthest = voters.iter().filter(|voter| *voter != self.id).filter_map(matched).max();
        raft.become_follower(term, raft::INVALID_ID);
        if let Some((_, to)) = furthest {
            let mut message = Message { from: self.id, to, term, ..Default::default() };
            message.set_msg_type(MessageType::MsgTimeoutNow);
            self.effects.push(Effect::Send(Box::new(message)));
        }
    }

    /// The term and the leader, as last reported to the application.
    pub fn leadership(&self) -> Leadership {
        self.elections.leadership
    }

    /// The known leader, and the term.
    pub fn leader(&self) -> (Option<NodeId>, u64) {
        (self.elections.leadership.leader, self.elections.leadership.term)
    }
}
