//! The engine's loop. [`Engine::poll`] shows the order of its work.

mod claims;
mod elections;
mod exports;
mod failures;
mod held;
mod hung_disks;
#[cfg(feature = "sim")]
mod inspect;
mod installs;
mod members;
mod missed_entries;
mod opening;
mod placing;
mod proposing;
mod repairs;
mod replays;
mod rest;
mod retained;
mod revival;
mod shortening;
mod status;
#[cfg(test)]
mod tests;
mod timekeeping;
mod upgrade_attempts;
mod upgrade_snapshots;
mod upgrades;
mod waiting;
mod working_majority;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{RawNode, StateRole};

use self::elections::Elections;
use self::exports::Exports;
use self::failures::Failures;
use self::held::EarlierRuns;
use self::missed_entries::MissedEntries;
use self::repairs::{is_of_repair, Repairs};
use self::rest::Rest;
use self::retained::RetainedSince;
use self::upgrades::{is_upgrade_report, Upgrades};
pub use self::working_majority::{ImpairedMember, Recovery};
use super::admission::{self, DropReason};
use super::application_queue::ApplicationStep;
use super::applier::{Applier, Origin, SessionRun};
use super::batches::{self, Outbox, ReadyBatch};
use super::calls::{Calls, Waiter};
use super::carried_time::CarriedTime;
use super::command::{Command, CommandKind};
use super::leader_state::LeaderState;
use super::level::{self, KnownLevels, Level};
use super::log_view::{LogView, SharedEntries};
use super::persist::{PersistQueue, PersistRequest};
use super::replay::ReplayRecord;
use super::route_changes::RouteChanges;
use super::session::Verdict;
use super::snapshots::Snapshots;
use super::time::Now;
use super::transfer::Transfers;
use super::{epoch, AppliedCommand, CallEnd, Effect, Fault, GroupId, NodeId};
use crate::messages::wire::OutgoingMessage;
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::SnapshotName;
use crate::storage::StorageError;

#[cfg(feature = "sim")]
pub(super) use self::inspect::mix_digest;
#[cfg(feature = "sim")]
pub use self::inspect::{EngineProgress, EngineSizes, FollowerIndexes};
pub use self::opening::{preferred_leader, EngineSettings, InitialState};
pub use self::rest::{lets_leader_rest, SEEKING_ELECTION_TIMEOUTS};
pub use self::shortening::LogRoom;
pub use self::status::{EngineStatus, PeerProgress, ReplicaUsage};
pub use self::upgrade_attempts::UpgradeStep;

/// The most bytes of committed entries in one Ready (raft-rs's batch of work), and in one poll. A starting node replays
/// its log in steps of this size, so that the application works on one step while the engine applies the next.
const APPLIED_BYTES_PER_POLL: u64 = 512 << 10;

/// The most Readies in one poll. The node handles new events before the next poll.
const READIES_PER_POLL: usize = 64;

/// A write *hangs* once it has taken this many election timeouts. A follower then no longer answers heartbeats before it
/// ends, and a leader hands over (rule H1).
pub const HUNG_WRITE_ELECTION_TIMEOUTS: usize = 10;

/// What the disk has, and which Readies are not durable yet.
#[derive(Debug, Default)]
struct Writes {
    pub queue: PersistQueue,
    pub room: LogRoom,
    /// Number of the last Ready with a new term or vote.
    pub term_ready: Option<u64>,
    /// While `term_ready` is set: the term that was on the disk before.
    pub previous_term: u64,
    /// Number of the last Ready that has changed the members.
    pub members_ready: Option<u64>,
    /// Number of the Ready that installs a snapshot. Until it is durable, raft-rs must not count the snapshot as
    /// applied.
    pub snapshot_ready: Option<u64>,
    /// The commit index on disk is outdated. raft-rs allows that, but it makes a restart slower.
    pub is_commit_unsaved: bool,
    /// The commit index with which the engine started. `None` once the engine has replayed the log that far.
    pub replays_until: Option<u64>,
}

/// The state of the peers, as the node has reported it to this engine.
#[derive(Debug, Default)]
struct Peers {
    /// The connected peers.
    pub connected: BTreeSet<NodeId>,
    pub route_changes: RouteChanges,
    /// The nodes whose application hangs, which may include this one (rule G11).
    pub hung: Vec<NodeId>,
    /// Those of them that are stalled (rule H4).
    pub stalled: Vec<NodeId>,
    /// The nodes that lack the state machine which this one has (rule D7).
    pub without_machine: BTreeSet<NodeId>,
    /// The members that run, but do not work (rule H3).
    pub impaired: BTreeMap<NodeId, ImpairedMember>,
    /// The nodes whose disk hangs, which may include this one (rule H1).
    pub hung_disks: Vec<NodeId>,
    /// While a disk hangs: the nodes that store, and to which a peer is connected.
    pub reached_by_peers: Vec<NodeId>,
    /// The longest command that each peer accepts as the leader, if it has reported that.
    pub entry_limits: BTreeMap<NodeId, u64>,
    /// Commands that peers have forwarded since the last poll.
    pub forwarded: Vec<Command>,
    /// Members that have left all other Raft groups, and so may be removed from the cluster (rule G2).
    pub departed: BTreeSet<NodeId>,
    /// The other members that leave the cluster, each with the names of the groups that still need it.
    pub needed_by: BTreeMap<NodeId, String>,
    /// For each peer, the latest of its processes that is known to have exited. A leader releases the locks of that
    /// process (rule L3).
    pub exited: Vec<Origin>,
    /// What each peer can read (rule R1).
    pub levels: KnownLevels,
    /// The lowest level that the node admits in a handshake.
    pub oldest_level: Level,
}

/// One node's part in one Raft group.
///
/// Its methods are of three kinds. `handle_*` take in events and calls of the application; they are cheap and return no
/// effects. [`Engine::poll`] does the work. The node must call `poll` after any `handle_*`, before it sleeps. The rest
/// are queries.
pub struct Engine {
    id: NodeId,
    settings: EngineSettings,
    pub(super) raw: RawNode<LogView>,
    outbox: Outbox,
    applier: Applier,
    calls: Calls,
    elections: Elections,
    /// Exists only while this node leads.
    leader_state: Option<Box<LeaderState>>,
    transfers: Transfers,
    snapshots: Snapshots,
    missed: MissedEntries,
    exports: Option<Box<Exports>>,
    replay: ReplayRecord,
    repairs: Repairs,
    failures: Failures,
    writes: Writes,
    peers: Peers,
    rest: Rest,
    /// Set until it is certain that no earlier run of this node holds a lock whose work may go on (rule L4).
    earlier_runs: Option<EarlierRuns>,
    carried_time: CarriedTime,
    retained_since: RetainedSince,
    upgrades: Upgrades,
    /// [`APPLIED_BYTES_PER_POLL`], or less in the simulator.
    applied_bytes_per_poll: u64,
    has_more: bool,
    effects: Vec<Effect>,
}

impl Engine {
    /// Steps a message without checking it, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn step_unchecked(&mut self, message: Message) {
        let _ = self.raw.step(message);
    }

    /// Does the work that is due. Returns its effects, to be run in order.
    pub fn poll(&mut self, now: Now) -> Result<Vec<Effect>, Fault> {
        self.calls.proposals.set_time(now.boottime_ns);
        self.carried_time.advance(now.boottime_ns);
        self.expire(now);
        self.save_time_if_closing(now);
        self.poll_at_rest();
        self.campaign_early_if_due(now);
        self.peers.route_changes.resume_followers(&mut self.raw);
        self.has_more = true;
        let applied_bytes_limit = self.applier.applied_bytes + self.applied_bytes_per_poll;
        for _ in 0..READIES_PER_POLL {
            if let Some((number, messages)) = self.writes.queue.pop_durable() {
                self.raw.on_persist_ready(number);
                self.raw.mut_store().cache.mark_durable(number);
                self.effects.extend(messages.into_iter().map(send_effect));
                self.writes.term_ready.take_if(|ready| *ready <= number);
                self.finish_install(number);
                self.publish_members(number);
            }
            self.continue_transfer();
            self.release_held();
            self.send_proposals(now)?;
            let ended = self.calls.proposals.take_ended().into_iter();
            self.effects.extend(ended.map(|(token, failure)| Effect::Ended(token, CallEnd::Failed(failure))));
            self.start_read_round(now);
            if let Some(leading) = &mut self.leader_state {
                leading.broadcast.send_if_due(&mut self.raw, now);
            }
            if !self.raw.has_ready() {
                self.has_more = false;
                break;
            }
            self.take_ready()?;
            if self.applier.applied_bytes >= applied_bytes_limit {
                break;
            }
        }
        self.release_cached_entries();
        self.finish_replay();
        self.resume_takeover();
        self.continue_repairs(now.boottime_ns);
        self.continue_upgrades();
        self.request_snapshot_if_due();
        self.publish_leadership();
        if let Some(error) = self.take_read_failure() {
            return Err(error.into());
        }
        self.share_time(now);
        Ok(std::mem::take(&mut self.effects))
    }

    /// Frees the entries that the application has got, and that a leader has to send to no follower.
    fn release_cached_entries(&mut self) {
        if !self.raw.store().cache.exceeds_tail() {
            return;
        }
        let raft = &self.raw.raft;
        let matched = raft.prs().iter().filter(|_| raft.state == StateRole::Leader).map(|(_, peer)| peer.matched);
        let index = matched.fold(self.applier.queue.delivered().min(self.applied()), u64::min);
        self.raw.mut_store().cache.release(index);
    }

    /// The id of this engine's group.
    pub fn group(&self) -> GroupId {
        self.raw.store().group()
    }

    /// The index up to which the engine has applied the log.
    pub fn applied(&self) -> u64 {
        self.applier.state.index
    }

    /// The term of the last applied entry.
    fn applied_term(&self) -> u64 {
        self.term_at(self.applied())
    }

    /// The term of an entry that is in the log, or just before it; otherwise 0.
    fn term_at(&self, index: u64) -> u64 {
        self.raw.store().term_at(index).unwrap_or(0)
    }

    /// Whether this qualified index is that of an applied entry, or of an entry that a recovery has lost (rule N1).
    pub fn has_passed(&self, qualified: u64) -> bool {
        qualified <= epoch::qualify(self.applied(), self.applied_term())
    }

    /// Whether this qualified index has a higher epoch than the leader's term. It is then from a cluster that has been
    /// replaced by an older backup.
    pub fn is_of_another_cluster(&self, qualified: u64) -> bool {
        self.leader().0.is_some() && epoch::of_index(qualified) > epoch::of_term(self.raw.raft.term)
    }

    /// Records that the persist thread has written every Ready up to this number.
    pub fn handle_persisted(&mut self, number: u64) {
        self.writes.queue.mark_durable(number);
    }

    fn take_ready(&mut self) -> Result<(), Fault> {
        let version = self.membership().version;
        let ReadyBatch { mut ready, entries, committed } = batches::take_ready(&mut self.raw);
        let number = ready.number();
        let mut messages = std::mem::take(&mut self.outbox);
        messages.extend(ready.take_messages().into_iter().map(OutgoingMessage::from));
        let mut persisted_messages =
            Vec::from_iter(ready.take_persisted_messages().into_iter().map(OutgoingMessage::from));
        let read_states = ready.take_read_states();
        // The commit index of a change of the members is fsynced before its outcome is published. After a crash that
        // lost this index, the node would again need the votes of removed members, and might never be elected.
        // The commit index of a change to the table of groups is fsynced too: a group's removal must be durably
        // committed before the node deletes the group's log (rule G5).
        let needs_durable_commit =
            |entry: &Entry| members::is_membership_entry(entry) || CommandKind::Group.is_kind_of(&entry.data);
        let must_sync =
            ready.must_sync() || committed.iter().flat_map(SharedEntries::as_slice).any(needs_durable_commit);
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().get_metadata());
        let installed = snapshot.map(|metadata| (metadata.index, metadata.term));
        let (name, changed_groups) = installed.map(|log_id| self.install(number, log_id)).transpose()?.unzip();
        let log = self.raw.mut_store();
        if let Some(hard_state) = ready.hs() {
            let before = &log.hard_state;
            if hard_state.term != before.term || hard_state.vote != before.vote {
                if self.writes.term_ready.is_none() {
                    self.writes.previous_term = before.term;
                }
                self.writes.term_ready = Some(number);
            }
            log.hard_state = hard_state.clone();
            self.writes.is_commit_unsaved = true;
        }
        // A leader may send entries before they are durable on its own disk (Raft thesis 10.2.1), but nothing before
        // its new term and vote are. A sole voter becomes leader in the Ready that contains these, and sends entries to
        // its learners. Without the wait, it could lead the same term again after a power loss.
        if self.writes.term_ready.is_some() && !mutants::on(Mutant::SpeakBeforeTermIsDurable) {
            messages.append(&mut persisted_messages);
            std::mem::swap(&mut messages, &mut persisted_messages);
        }
        // raft-rs reads these entries from now on, also before they are durable.
        log.append(number, &entries);
        // The hard state is written even if it is unchanged: otherwise a write that replaces the log by a snapshot
        // would clear the vote (rule D1).
        let hard_state = must_sync.then(|| log.hard_state.clone()).filter(|_| !mutants::on(Mutant::ForgetHardState));
        self.raw.advance_append_async(ready);
        self.answer_heartbeats_despite_write(&mut persisted_messages, &mut messages);

        let committed = match mutants::on(Mutant::ApplyBeforeCommit) {
            true => {
                let applied = entries.partition_point(|entry| entry.index <= self.applier.state.index);
                vec![SharedEntries { batch: entries.clone(), positions: applied..entries.len() }]
            }
            false => committed,
        };
        for OutgoingMessage { message, .. } in &messages {
            if let Some(metadata) = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()) {
                self.snapshots.catch_up.record_sent(message.to, metadata.index);
            }
        }
        self.effects.extend(messages.into_iter().map(send_effect));
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        self.writes.queue.push(number, must_sync, bytes, persisted_messages);
        if must_sync {
            self.writes.is_commit_unsaved = false;
            let mut hard_state = hard_state;
            if let Some(hard_state) =
                hard_state.as_mut().filter(|_| installed.is_some() && mutants::on(Mutant::LoseVoteAtInstall))
            {
                hard_state.vote = 0;
            }
            let (truncated, snapshot) = (installed, name);
            // Rule R3: the state counts too, because it may be that of a snapshot which this write installs.
            let levels = entries.iter().map(|entry| level::needed_for(&entry.data));
            let format = levels.fold(self.level_in_use(), u64::max);
            let persist = PersistRequest {
                number,
                entries,
                hard_state,
                truncated,
                drops_retained: installed.is_some(),
                snapshot,
                replay: None,
                sync: true,
                format,
            };
            self.effects.push(Effect::Persist(persist));
        }
        // An installed snapshot may add or remove groups. Report them after the effect that writes the snapshot, so
        // that no group's log is deleted before its removal is durable (rule G5).
        changed_groups.into_iter().for_each(|groups| self.report_changed_groups(groups));
        for state in read_states {
            let readers = self.calls.reads.finish_round(&state.request_ctx);
            self.answer_reads(readers, state.index);
        }
        self.publish_leadership();
        self.apply(&committed)?;
        if self.membership().version != version {
            self.writes.members_ready = Some(number);
            // Drop the effect of an earlier change that has become durable in this poll. To handle that effect, the
            // node would read the current members, which are not durable yet.
            self.effects.retain(|effect| !matches!(effect, Effect::Membership));
        }
        Ok(())
    }

    /// Moves a follower's answers to heartbeats from `held` to `immediate` while a write takes long. Behind that write
    /// they would make the leader step down. The election would wait for the same disks, while commands pile up for the
    /// next long write.
    ///
    /// Such an answer claims only the term, which must be durable (rule P1). It makes a leader of 0.4.0 send more
    /// entries, so the answers end when too many wait for the disk, or when the disk hangs (rule H1). The node decides
    /// that: this group's write may have to wait for another group's, so its own wait says little about the disk.
    fn answer_heartbeats_despite_write(&self, held: &mut Vec<OutgoingMessage>, immediate: &mut Vec<OutgoingMessage>) {
        let (Writes { queue, term_ready, snapshot_ready, .. }, settings) = (&self.writes, &self.settings);
        if queue.waited_ticks() < settings.heartbeat_ticks {
            return;
        }
        let is_answer =
            |outgoing: &OutgoingMessage| outgoing.message.msg_type == MessageType::MsgHeartbeatResponse as i32;
        if self.has_hung_disk(self.id) {
            // The hang may last for days, in which these answers would only pile up.
            return held.retain(|message| !is_answer(message));
        }
        if term_ready.or(*snapshot_ready).is_some()
            || queue.bytes() > settings.max_message_bytes.saturating_mul(settings.max_inflight_messages as u64)
        {
            return;
        }
        let answers;
        (answers, *held) = std::mem::take(held).into_iter().partition::<Vec<_>, _>(is_answer);
        // The commit index may be beyond what is durable here.
        immediate.extend(answers.into_iter().map(|answer| Message { commit: 0, ..answer.message }.into()));
    }

    /// Applies committed entries, in log order (rule C1).
    fn apply(&mut self, committed: &[SharedEntries]) -> Result<(), Fault> {
        let mut run = SessionRun::default();
        for SharedEntries { batch, positions } in committed {
            for position in positions.clone() {
                let entry = &batch[position];
                let index = entry.index;
                let command = || Command::shared(batch, position).map_err(|source| Fault::Entry { index, source });
                match EntryType::from_i32(entry.entry_type) {
                    Some(EntryType::EntryNormal) if entry.data.is_empty() => self.apply_first_entry_of_term(entry),
                    Some(EntryType::EntryNormal) => self.apply_command(entry, command()?, &mut run)?,
                    // An empty conf change must be applied too: it ends a joint configuration.
                    Some(EntryType::EntryConfChangeV2) => {
                        run = SessionRun::default();
                        self.apply_conf_change(entry)?;
                    }
                    Some(EntryType::EntryConfChange) => {
                        return Err(Fault::Unknown { what: "a membership change in raft-rs's older format", index });
                    }
                    None => return Err(Fault::Unknown { what: "an entry of an unknown type", index }),
                }
                self.expire_claims_and_sessions(index);
            }
        }
        self.advance_applied();
        Ok(())
    }

    fn apply_first_entry_of_term(&mut self, entry: &Entry) {
        if self.raw.raft.state == StateRole::Leader && entry.term == self.raw.raft.term {
            self.elections.leadership.leading_from.get_or_insert(entry.index);
            self.effects.push(Effect::Leadership(self.elections.leadership));
            // Followers answer read barriers only after the first commit of the term, so send them the commit index
            // without delay.
            if let Some(leading) = &mut self.leader_state {
                leading.broadcast.expedite();
            }
        }
        self.applier.advance_past(entry.index, 0);
        self.calls.proposals.handle_new_term(entry.term);
    }

    /// Applies the `command` in `entry`. The engine's own commands end the `run`: they may add or remove sessions.
    #[inline]
    fn apply_command(&mut self, entry: &Entry, command: Command, run: &mut SessionRun) -> Result<(), Fault> {
        let index = entry.index;
        let kind = command.kind();
        if kind == CommandKind::Membership {
            *run = SessionRun::default();
            return self.apply_change(index, command, None);
        }
        if kind.is_for_engine() {
            *run = SessionRun::default();
            return self.apply_engine_command(index, entry.term, command);
        }
        if self.snapshots.takes_bookmarks {
            self.save_state_before_upgrade(entry);
        }
        let calls = &mut self.calls;
        let (header, verdict) = self.applier.apply((index, entry.term), command, run, |header| {
            let (token, deadline_ns) = calls.proposals.take_applied(header)?;
            calls.application.push(Waiter { token, deadline_ns }, index);
            Some(token)
        })?;
        if verdict != Verdict::Apply {
            self.end_skipped_call(index, &header, verdict);
        } else if kind == CommandKind::Upgrade {
            self.apply_upgrade_entry(index)?;
        }
        Ok(())
    }

    /// Reports the applied index to raft-rs, which panics if that entry is not committed and durable on this node.
    fn advance_applied(&mut self) {
        let log = &self.raw.raft.raft_log;
        let applied = self.applier.state.index.min(log.committed).min(log.persisted);
        if applied > log.applied {
            self.raw.advance_apply_to(applied);
        }
    }

    /// Handles a Raft message from the authenticated peer `from`.
    pub fn handle_message(&mut self, from: NodeId, mut message: Message) -> Result<(), DropReason> {
        if self.applier.state.membership.retired.contains(from) {
            return Err(DropReason::NotAMember);
        }
        admission::admit(&self.raw, from, &message)?;
        if message.msg_type == MessageType::MsgHeartbeatResponse as i32 && is_of_repair(&message) {
            self.handle_repair_message(from, &message);
            return Ok(());
        }
        if message.msg_type == MessageType::MsgHeartbeatResponse as i32 && is_upgrade_report(&message) {
            self.handle_upgrade_report(from, &message);
            return Ok(());
        }
        if message.msg_type == MessageType::MsgTimeoutNow as i32 && self.cannot_campaign() {
            return Err(DropReason::CannotCampaign);
        }
        if message.msg_type == MessageType::MsgTimeoutNow as i32 && self.has_unapplied_entries() {
            self.defer_takeover(message);
            return Ok(());
        }
        // An election is under way. The answer would leave only after this node's vote, and depose the winner (rule H2).
        if message.msg_type == MessageType::MsgRequestPreVote as i32 && self.is_storing_vote_slowly() {
            return Ok(());
        }
        self.seek_leader();
        self.observe_vote_request(&message);
        self.observe_vote_answer(&message);
        self.observe_rest_request(from, &mut message);
        if self.is_log_full() && message.msg_type == MessageType::MsgAppend as i32 {
            return Ok(());
        }
        if message.msg_type == MessageType::MsgReadIndex as i32 && self.is_confirmed_by_request(from) {
            self.answer_read_request(message);
        } else {
            self.step_with_time(message);
        }
        self.report_failure_to(from);
        Ok(())
    }

    /// This peer has reported the longest command that it accepts as the leader.
    pub fn handle_entry_limit(&mut self, peer: NodeId, max_entry_bytes: u64) {
        self.peers.entry_limits.insert(peer, max_entry_bytes);
    }

    /// This peer has connected, perhaps again.
    pub fn handle_connected(&mut self, peer: NodeId) {
        self.handle_disconnected(peer);
        self.peers.connected.insert(peer);
    }

    /// Messages to this peer take another connection from now on. None is lost, but they may overtake earlier ones.
    pub fn handle_rerouted(&mut self, peer: NodeId) {
        self.peers.route_changes.begin(&mut self.raw, peer);
    }

    /// The connection to this peer has ended. Messages may be lost.
    pub fn handle_disconnected(&mut self, peer: NodeId) {
        self.peers.connected.remove(&peer);
        self.repairs.handle_disconnected(peer);
        self.upgrades.handle_disconnected(peer);
        self.failures.handle_disconnected(peer, self.raw.raft.leader_id == peer);
        if let Some(leading) = &mut self.leader_state {
            leading.waiting_for_room.remove(&peer);
        }
        self.calls.proposals.handle_disconnected(peer);
        self.transfers.handle_disconnected(&mut self.raw, peer);
        if self.raw.raft.leader_id == peer {
            self.calls.reads.restart_rounds();
        }
        self.handle_unreachable(peer);
        if mutants::on(Mutant::ForgetLostLeader) {
            self.handle_peer_process_ended(peer);
        }
    }

    /// A message to this peer could not be sent. raft-rs sends the peer no more entries until the peer has answered a
    /// probe.
    pub fn handle_unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer);
    }

    /// Entries through this index are committed and durable on this node.
    pub fn durable_index(&self) -> u64 {
        let log = &self.raw.raft.raft_log;
        log.persisted.min(log.committed)
    }

    /// A message that the engine sends by itself, outside of a Ready.
    ///
    /// It does not wait for the disk, so it carries the last term that is known to be durable (rule P1). A peer that has
    /// seen a later term would refuse this node after a power loss, as if its directory had been rolled back (rule S2).
    fn direct_message(&self, to: NodeId, kind: MessageType, context: &[u8]) -> Message {
        let is_storing_term = self.writes.term_ready.is_some();
        let term = if is_storing_term { self.writes.previous_term } else { self.raw.store().hard_state.term };
        Message { msg_type: kind as i32, from: self.id, to, term, context: context.to_vec(), ..Default::default() }
    }

    /// Whether the last poll left work. If so, poll again after handling new events.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// The next step for the application, with about `max_bytes` of commands; `None` if there is nothing to deliver.
    pub fn next_application_step(&mut self, max_bytes: usize) -> Result<Option<ApplicationStep>, Fault> {
        if self.repairs.is_receiving() {
            return Ok(None);
        }
        self.upgrades.attempts.note_application();
        match self.applier.queue.next_step(&self.applier.state, self.raw.store(), max_bytes)? {
            None => Ok(self.next_upgrade_step()?.map(ApplicationStep::Upgrade)),
            step => Ok(step),
        }
    }

    /// Commands after index `after` that the application has applied, and the index through which they are complete. If
    /// the log does not continue after `after`, the inner `Err` is the lowest valid value of `after`. If `after` is
    /// marked with [`epoch::IS_QUALIFIED`], the two returned indexes are qualified too.
    pub fn read_applied(&self, after: u64, max_bytes: u64) -> Result<Result<(Vec<AppliedCommand>, u64), u64>, Fault> {
        let Some(after) = after.checked_sub(epoch::IS_QUALIFIED) else {
            return self.read_applied_plain(after, max_bytes);
        };
        let (index, log) = (epoch::plain(after), self.raw.store());
        let qualify = |index| epoch::qualify(index, self.readable_term_at(index));
        // The reader has seen an entry that a recovery has lost (rule N1).
        let is_overwritten = epoch::of_term(self.readable_term_at(index.min(log.end()))) > epoch::of_index(after);
        if index > 0 && is_overwritten || self.is_of_another_cluster(after) {
            return Ok(Err(qualify(log.readable_after().0)));
        }
        let read = self.read_applied_plain(index, max_bytes)?;
        Ok(read.map(|(commands, through)| (commands, qualify(through).max(after))).map_err(qualify))
    }

    fn read_applied_plain(&self, after: u64, max_bytes: u64) -> Result<Result<(Vec<AppliedCommand>, u64), u64>, Fault> {
        let log = self.raw.store();
        let (origin, (begin, _)) = (log.origin, log.readable_after());
        // 0 stands for the origin. Any other index before the origin is from a removed group (rule G7).
        if after < begin && (begin > origin || after > 0) {
            return Ok(Err(begin));
        }
        let after = after.max(begin);
        // After a restart, a state machine that stores its own state may be ahead of the engine.
        let end = self.applier.queue.applied.min(self.applier.state.index);
        if after >= end {
            return Ok(Ok((Vec::new(), after)));
        }
        match self.applier.state.read_applied(log, after, end, max_bytes, CommandKind::is_for_application) {
            Ok(read) => Ok(Ok(read)),
            // These entries were only retained. They have just been deleted, or they are damaged, and the node can do
            // without them.
            Err(_) if after < log.truncated_index() => {
                let (newer_begin, _) = log.readable_after();
                Ok(Err(if newer_begin > after { newer_begin } else { log.truncated_index() }))
            }
            Err(fault) => Err(fault),
        }
    }

    /// How many of the next ticks only advance counters, unless an event comes. The node may sleep through these ticks,
    /// if it delivers them to the engine before it handles the next event. A follower sleeps through at most half of
    /// the ticks until its election timeout. So if its process was paused, the late ticks start no election before the
    /// leader's heartbeat can arrive.
    pub fn idle_ticks(&self) -> usize {
        let raft = &self.raw.raft;
        let has_entries_to_append = self.leader_state.as_ref().is_some_and(|leading| {
            let is_refused = leading.time_entry.is_some_and(|entry| !entry.is_appended);
            is_refused || !leading.changes.held().is_empty()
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
    /// campaign before the election timeout, for a broadcast of the commit index, for a read round, and for a time entry
    /// (an entry that only brings the leader's time to the replicas, for example so that a lease expires).
    fn next_timer_ns(&self) -> u64 {
        let leading = self.leader_state.as_ref().filter(|_| self.raw.raft.state == StateRole::Leader);
        let leader_due_ns =
            leading.map_or(u64::MAX, |leading| self.time_entry_due_ns(leading).min(leading.broadcast.due_ns()));
        self.elections
            .early_campaign
            .due_ns()
            .min(leader_due_ns)
            .min(self.time_request_due_ns())
            .min(self.calls.reads.next_round_ns())
    }

    /// Takes the error of a failed log read by raft-rs, if any. Such an error can make raft-rs panic.
    pub fn take_read_failure(&self) -> Option<StorageError> {
        self.raw.store().take_failure()
    }
}

fn send_effect(outgoing: OutgoingMessage) -> Effect {
    let snapshot = outgoing.message.snapshot.as_ref();
    match snapshot.and_then(|snapshot| SnapshotName::decode(snapshot.data.as_slice()).ok()) {
        Some(name) => Effect::SendSnapshot { name, message: Box::new(outgoing.message) },
        None => Effect::Send(Box::new(outgoing)),
    }
}
