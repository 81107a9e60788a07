//! The status and metrics of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{AppChannelService, GroupChannel};
use crate::app_channel::measures::{Limit, Refusals};
use crate::app_channel::{LeaderWatch, LogCounters, NodeMetrics, PeerStatus, PeerTraffic, Status};
use crate::engine::{EngineStatus, GroupId, MAIN_LOG, NodeId};
use crate::messages::{MemoryReport, StateMachineReport};
use crate::node::{Replica, Routes, Tuning};
use crate::storage::LogStats;

/// What a node's network contributes to its status.
pub trait Transport {
    /// The connections, as the node sees them.
    fn routes(&self) -> &dyn Routes;
    /// What was exchanged with a peer, and what its keepalive frames have said.
    fn traffic(&self, peer: NodeId) -> PeerTraffic;
    /// Sets this node's memory, and sends it to the peers.
    fn report_memory(&self, memory: MemoryReport);
    /// What [`Self::report_memory`] has set last.
    fn memory(&self) -> Option<MemoryReport>;
    /// How many clients are connected.
    fn client_connections(&self) -> usize;
    /// How often each limit has refused something.
    fn refusals(&self) -> Refusals;
    /// Where this node listens, if it reaches peers, and none has ever reached it.
    fn unreached_address(&self) -> Option<SocketAddr>;
    /// See [`Status::certificates_expire_s`] and [`Status::certificates_trouble`].
    fn certificates(&self) -> (Option<u64>, Option<String>);
}

/// What the driver adds to the status, and what it remembers of the last published status.
#[derive(Default)]
pub(super) struct StatusState {
    pub measured: NodeMetrics,
    pub log: LogStats,
    pub leader: LeaderWatch,
    /// Peers whose replicated state differs from this node's, with a description.
    pub differences: BTreeMap<NodeId, String>,
    /// See [`Request::ReportStanding`](crate::app_channel::Request::ReportStanding).
    pub standing: Option<String>,
    pub divergence_summary: Option<String>,
    /// See [`Request::ReportUnswitched`](crate::app_channel::Request::ReportUnswitched).
    pub unswitched_logs: u64,
    /// Which voters are short of memory, as the application has reported it.
    pub memory_trouble: Option<String>,
    /// The application's last report about its state machines. The status reports have the fields that include peers.
    pub machine: Option<StateMachineReport>,
    /// Whether this node was the leader or a candidate at the last update.
    pub is_active: bool,
    pub uncommitted_refusals: u64,
    /// Whether, at the last update, no other node had ever been able to connect to this one.
    pub is_out_of_reach: bool,
    /// The version of the membership in the published status. The driver compares it in every round of its loop: a read
    /// barrier may include a change of the members that is applied but not durable yet, and the barrier's caller must
    /// find that change in the status.
    pub members: u64,
    /// The number of ticks when the status was published.
    pub ticks: u64,
    /// Whether the status may have changed since it was published, apart from its *numbers*: indexes and counters.
    pub is_stale: bool,
    /// The number of rounds in which more than the numbers may have changed. The list of peers in another group's
    /// status is rebuilt only when this count or the group's members change.
    pub changes: u64,
}

/// The inputs of a group's last status, to detect whether that is outdated. Not used for the main log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupStatusVersion {
    /// [`StatusState::changes`].
    changes: u64,
    /// The version of the group's members.
    members: u64,
    /// The leader and the term.
    leader: (Option<NodeId>, u64),
    /// The number of ticks.
    ticks: u64,
}

impl AppChannelService<'_> {
    /// Updates the status if it may have changed.
    pub fn update_status(&mut self, has_ticked: bool) {
        let ticks = self.node.ticks() - self.app_channels.reported.ticks;
        // The reason why a peer is not connected can change without an event. So the whole status is also renewed after
        // some ticks.
        let has_membership_changed =
            self.app_channels.reported.members != self.node.main_log().engine.membership().version;
        let is_old = self.node.take_status_changed() || self.app_channels.reported.is_stale || has_membership_changed;
        self.app_channels.reported.changes += u64::from(is_old);
        if is_old || ticks >= u64::from(Tuning::HEARTBEAT_TICKS) {
            self.publish_status();
        } else if has_ticked || self.app_channels.has_completions(MAIN_LOG) {
            self.refresh_status();
        }
    }

    /// Writes the whole status.
    pub fn publish_status(&mut self) {
        self.node.take_status_changed();
        (self.app_channels.reported.is_stale, self.app_channels.reported.ticks) = (false, self.node.ticks());
        let out_of_reach = self.out_of_reach();
        let engine = self.node.main_log().engine.status();
        self.update_metrics(&engine);
        let members = self.node.members.borrow();
        self.app_channels.reported.members = self.node.main_log().engine.membership().version;
        let (certificates_expire_s, certificates_trouble) = self.network.certificates();
        let mut status = Status {
            identity: members.record.identity,
            lineage: members.lineage(),
            initial_members: members.bootstrap.stage().identities().into_iter().flatten().map(|(id, _)| *id).collect(),
            boot: members.record.boot,
            stated_machines: members.stated_machines(),
            rejected_through: members.record.rejected_through,
            is_machine_in_use: !members.upgrades.stage.is_unused(),
            first_command_obstacle: self.node.reporting.first_command_obstacle.as_ref().map(ToString::to_string),
            lowest_level: members.lowest_level(self.node.main_log().engine.knows_members()),
            gate_held_by: self.node.gate_held_by(),
            address: members.advertise.clone(),
            // A member refuses this node as a clone or as removed. Its workers must then not fail over (rule W4).
            is_refused: engine.peers.iter().any(|(id, _)| self.node.reporting.refusing_peers.contains(id)),
            is_replacing_voter: self.node.is_replacing_voter(),
            out_of_reach,
            certificates_expire_s,
            certificates_trouble,
            voters_trouble: self.node.describe_impaired_voters(self.network.routes()),
            groups: Some(self.node.group_counts()),
            machine: self.app_channels.reported.machine.clone().map(|report| {
                let status_reports = &self.node.groups.status_reports;
                let sqlite_releases = status_reports.sqlite_releases(self.node.id);
                Box::new(StateMachineReport {
                    schedule_trouble: status_reports.schedule_trouble(),
                    snapshot_trouble: status_reports.snapshot_trouble(),
                    sqlite_releases,
                    ..report
                })
            }),
            ..self.members_status(self.node.main_log(), &engine)
        };
        self.fill_status(&mut status, &engine);
        *self.app_channels.main_log.status.lock() = status;
    }

    /// Returns a status with the members of a group.
    ///
    /// Addresses and metadata come from the main log, and the votes from the group. A `level` says which formats a
    /// peer's release can read. It is 0 if unknown, as is `known_version`.
    fn members_status(&self, replica: &Replica, engine: &EngineStatus) -> Status {
        let membership = self.node.main_log().engine.membership();
        let conf = replica.engine.conf_state();
        let votes = |id: &NodeId| conf.voters.contains(id) || conf.voters_outgoing.contains(id);
        let metadata =
            |id: &NodeId| membership.members.get(id).map(|member| member.metadata.clone()).unwrap_or_default();
        let known_version = |id| self.node.known_version(id, replica.group, self.network.routes());
        let builds = |id| if replica.group == MAIN_LOG { self.node.builds(id).cloned() } else { None };
        let peers = engine.peers.iter().map(|(id, _)| PeerStatus {
            id: *id,
            known_version: known_version(*id),
            builds: builds(*id).unwrap_or_default(),
            address: self.node.address_of(*id, self.network.routes()),
            level: self.node.members.borrow().record.levels.of(*id).unwrap_or(0),
            votes: votes(id),
            metadata: metadata(id),
            connected: self.network.routes().is_connected(*id),
            hangs: self.node.main_log().engine.hangs(*id),
            impairment: self.node.impairment_of(*id, self.network.routes()),
            stall: self.node.impairments.stalled.get(id).cloned(),
            trouble: self.node.why_not_connected(*id, self.network.routes()),
            ..PeerStatus::default()
        });
        Status {
            id: self.node.id,
            known_version: known_version(self.node.id).unwrap_or(0),
            incarnation: membership.incarnation,
            votes: votes(&self.node.id),
            impairment: self.node.impairment_of(self.node.id, self.network.routes()),
            stall: self.node.impairments.stalled.get(&self.node.id).cloned(),
            metadata: metadata(&self.node.id),
            peers: peers.collect(),
            ..Status::default()
        }
    }

    /// Updates the status of a group other than the main log.
    pub(super) fn update_group_status(
        &self,
        group: GroupId,
        GroupChannel { app_channel, status_version, .. }: &GroupChannel,
    ) {
        let Some(replica) = self.node.group(group) else { return };
        let newest = GroupStatusVersion {
            changes: self.app_channels.reported.changes,
            members: replica.engine.membership().version,
            leader: replica.engine.leader(),
            ticks: self.node.ticks(),
        };
        let before = status_version.replace(Some(newest));
        // To save work with many groups, an otherwise unchanged status is updated only once per tick. But an idle group
        // hibernates (rule G3) and gets no more ticks, so its status is updated now.
        if before == Some(newest) && self.node.is_group_awake(group) {
            return;
        }
        let engine = replica.engine.status();
        let mut status = app_channel.status.lock();
        if before.is_none_or(|before| (before.changes, before.members) != (newest.changes, newest.members)) {
            let Status { boot, identity, address, .. } = std::mem::take(&mut *status);
            *status = Status { boot, identity, address, ..self.members_status(replica, &engine) };
        }
        self.fill_status(&mut status, &engine);
    }

    /// Returns why no other node can connect to this one; `None` if a node has connected, or if this node does not
    /// know. Logs when the answer changes.
    fn out_of_reach(&mut self) -> Option<String> {
        let unreached = self.network.unreached_address();
        let is_out_of_reach = unreached.is_some();
        let has_changed =
            std::mem::replace(&mut self.app_channels.reported.is_out_of_reach, is_out_of_reach) != is_out_of_reach;
        let Some(local_address) = unreached else {
            if has_changed && !self.network.routes().connected_peers().is_empty() {
                tracing::info!(node = self.node.id, "the other nodes can connect to this one now");
            }
            return None;
        };
        let advertised = self.node.own_address(self.network.routes());
        let loopback_note =
            if local_address.ip().is_loopback() { ", which only its own machine can reach" } else { "" };
        let reason = format!(
            "no other node has ever been able to connect to this one: it listens at {local_address}{loopback_note}, \
             and advertises {advertised}; correct listen= or advertise=, publish the port, or open the firewall"
        );
        if has_changed {
            tracing::warn!(node = self.node.id, "{reason}");
        }
        Some(reason)
    }

    /// Updates only the numbers. This happens many times a second, so it copies no addresses or metadata.
    fn refresh_status(&mut self) {
        let engine = self.node.main_log().engine.status();
        self.update_metrics(&engine);
        let mut status = self.app_channels.main_log.status.lock();
        status.groups = Some(self.node.group_counts());
        self.fill_status(&mut status, &engine);
    }

    /// Updates the metrics that are copied from the engine, the node and the network.
    fn update_metrics(&mut self, engine: &EngineStatus) {
        let is_active = engine.role != "follower";
        // Each change from follower to another role counts as an election. That includes a change to leader: the only
        // voter of a cluster becomes the leader at once, and is never seen as a candidate.
        if !std::mem::replace(&mut self.app_channels.reported.is_active, is_active) && is_active {
            self.app_channels.reported.measured.elections += 1;
            tracing::info!(node = self.node.id, term = engine.term, "node {} starts an election", self.node.id);
        }
        self.app_channels.reported.leader.note(engine.leader.is_some(), self.node.now.clock.boottime_ns);
        self.app_channels.reported.measured.snapshots = self.node.main_log().snapshots;
        self.app_channels.reported.measured.client_sessions = engine.clients as u64;
        self.app_channels.reported.measured.clients = self.network.client_connections() as u64;
        (self.app_channels.reported.measured.client_calls, self.app_channels.reported.measured.for_clients) =
            self.node.client_metrics();
        self.app_channels.reported.measured.refusals = self.network.refusals();
        self.app_channels.reported.measured.refusals[Limit::Keys as usize] = engine.key_refusals;
        let Some(count) = self.app_channels.reported.measured.refusals.get_mut(Limit::MaxUncommittedBytes as usize)
        else {
            return;
        };
        *count = engine.uncommitted_refusals;
        // `may_log` limits the rate of this warning.
        if std::mem::replace(&mut self.app_channels.reported.uncommitted_refusals, *count) < *count
            && self.node.may_log("uncommitted")
        {
            let limit = "max_uncommitted_bytes";
            let max_bytes = self.node.settings.tuning.max_uncommitted_bytes;
            tracing::warn!(
                node = self.node.id,
                limit,
                "this leader accepts no more commands until a majority has caught up: {max_bytes} bytes are not \
                 committed (Config.max_uncommitted_bytes)"
            );
        }
    }

    /// Copies the role, the leader, the indexes, the counters and the peers' progress into `status`.
    fn fill_status(&self, status: &mut Status, engine: &EngineStatus) {
        status.role = match engine.role {
            _ if !self.node.members.borrow().bootstrap.is_formed() => "forming",
            "follower" if !status.votes => "learner",
            role => role,
        };
        status.term = engine.term;
        status.leader = engine.leader;
        status.commit = engine.commit;
        status.applied = engine.applied;
        status.first_index = engine.first_index;
        status.retained_since_ns = engine.retained_since_ns;
        status.retention_ns = u64::try_from(self.node.history.retention.as_nanos()).unwrap_or(u64::MAX);
        status.last_index = engine.last_index;
        status.snapshot_index = engine.snapshot_index;
        status.snapshot_bytes = engine.snapshot_bytes;
        status.timestamp_ns = engine.timestamp_ns;
        status.version = engine.version;
        status.pending_proposals = engine.pending_proposals;
        status.engine_counters = engine.counters;
        status.writes = Some(engine.writes);
        status.log_counters = LogCounters {
            fsyncs: self.app_channels.reported.log.fsyncs,
            fsync_last_ns: self.app_channels.reported.log.last_fsync.as_nanos() as u64,
            fsync_max_ns: self.app_channels.reported.log.max_fsync.as_nanos() as u64,
            log_bytes: self.app_channels.reported.log.bytes,
        };
        status.measured = self.app_channels.reported.measured;
        let differences = status.peers.iter().filter_map(|peer| self.app_channels.reported.differences.get(&peer.id));
        // A member that runs from two copies of its data directory counts as a difference: the logs may have diverged.
        let mut differences = self.node.describe_clones().chain(differences.cloned()).collect::<Vec<_>>();
        if !differences.is_empty() {
            differences.extend(self.app_channels.reported.divergence_summary.clone());
        }
        status.difference = (!differences.is_empty()).then(|| differences.join("; "));
        // Only the node's own status counts groups. That of a group would be outdated while the group hibernates.
        if status.groups.is_some() {
            let history = self.node.groups.status_reports.history;
            status.retained_since_ns = self.node.retained_since_ns();
            (status.history_since_ns, status.sole_history_until_ns) = (history.since_ns, history.sole_until_ns);
            status.leader_absence = self.app_channels.reported.leader.absence();
            status.group_health = self.node.group_health();
            status.failed_jobs = self.node.groups.status_reports.failed_jobs();
            status.replicas_index = self.node.replicas_index();
            status.memory = self.network.memory();
            status.memory_trouble.clone_from(&self.app_channels.reported.memory_trouble);
        }
        for peer in &mut status.peers {
            peer.traffic = self.network.traffic(peer.id);
            let progress = engine.peers.iter().find(|(id, _)| *id == peer.id).and_then(|(_, progress)| *progress);
            peer.matched = progress.map(|progress| progress.matched);
            peer.state = progress.map(|progress| progress.state);
        }
    }
}
