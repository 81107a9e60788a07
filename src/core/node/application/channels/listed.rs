//! The status as operators' tools and clients get it.

use super::AppChannelService;
use crate::app_channel::{PeerStatus, Work};
use crate::engine::{GroupId, MAIN_LOG};
use crate::messages::admin::{ListedPeer, RunningQuery, Status};

impl AppChannelService<'_> {
    /// The status that tools get.
    pub fn status_for_operators(&mut self) -> Status {
        self.publish_status();
        self.published_status()
    }

    /// Converts the last published status, without refreshing it. All current problems are joined into `trouble`, and
    /// `leader` is 0 if none is known.
    fn published_status(&self) -> Status {
        let status = self.app_channels.main_log.status.lock().clone();
        let of_groups = status.group_health.as_ref().and_then(|health| health.trouble.clone());
        let obstacle = self.node.obstacle(self.network.routes());
        let of_disks = self.node.describe_hung_disks();
        let of_stalls = self.node.describe_stalls();
        let of_snapshots = self.node.groups.status_reports.snapshot_trouble();
        let of_names = self.node.describe_name_claims();
        let troubles = [
            of_disks,
            of_stalls,
            obstacle,
            of_groups,
            of_snapshots,
            of_names,
            status.out_of_reach,
            status.certificates_trouble,
        ];
        let trouble = troubles.into_iter().flatten().collect::<Vec<_>>();
        Status {
            cluster: self.node.settings.cluster.clone(),
            id: status.id,
            address: self.node.own_address(self.network.routes()),
            version: env!("CARGO_PKG_VERSION").into(),
            role: status.role.into(),
            term: status.term,
            leader: status.leader.unwrap_or_default(),
            trouble: (!trouble.is_empty()).then(|| trouble.join("; ")),
            impairment: status.impairment.map(|impairment| impairment.name().to_owned()),
            stall: status.stall,
            writes: status.writes,
            machine: status.machine.map(|report| *report),
            voters_trouble: status.voters_trouble,
            first_command_obstacle: status.first_command_obstacle,
            lowest_level: Some(status.lowest_level),
            gate_held_by: status.gate_held_by,
            commit: status.commit,
            applied: status.applied,
            application_applied: self.app_channels.main_log.cursor.applied(),
            first_index: status.first_index,
            retained_since_ns: status.retained_since_ns,
            retention_ns: status.retention_ns,
            history_since_ns: status.history_since_ns,
            sole_history_until_ns: status.sole_history_until_ns,
            last_index: status.last_index,
            snapshot_index: status.snapshot_index,
            snapshot_bytes: status.snapshot_bytes,
            timestamp_ns: status.timestamp_ns,
            machine_version: status.version,
            known_version: status.known_version,
            boot: status.boot,
            pending_proposals: status.pending_proposals,
            peers: status.peers.into_iter().map(listed_peer).collect(),
            difference: status.difference,
            standing: self.app_channels.reported.standing.clone(),
            failed_jobs: status.failed_jobs,
            unswitched_logs: self.app_channels.reported.unswitched_logs,
            memory: status.memory,
            memory_trouble: status.memory_trouble,
            groups: status.groups,
            group_health: status.group_health,
            ..Status::default().with_engine_counters(status.engine_counters).with_log_counters(status.log_counters)
        }
    }

    /// The status that the client on this connection gets, which uses `group`.
    pub fn status_for_client(&mut self, group: GroupId, connection: u64) -> Status {
        Status { running_query: self.running_query(group, connection), ..self.status_of_group(group) }
    }

    /// The query that the application is running in `group`, if it may be this client's. A client stays at the node
    /// that runs its query (rule H5). Several clients can share a watched query, so all get its checksum.
    fn running_query(&self, group: GroupId, connection: u64) -> Option<RunningQuery> {
        let activity = self.node.progress_watchdog.activity;
        match activity.work {
            _ if activity.group != group => None,
            Work::ClientQuery(token) => self.node.clients(group)?.call_of(token, connection).map(RunningQuery::Call),
            Work::WatchedQuery(checksum) => Some(RunningQuery::Watch(checksum)),
            _ => None,
        }
    }

    /// The node's status, with the Raft state of `group` in place of the main log's. Without a replica of `group`, it
    /// is the node's status unchanged.
    fn status_of_group(&mut self, group: GroupId) -> Status {
        if group == MAIN_LOG {
            return self.status_for_operators();
        }
        let Some(replica) = self.node.group(group) else { return self.status_for_operators() };
        // Thousands of groups may ask in one round.
        let mut status = self.published_status();
        let known_version = |id| self.node.known_version(id, group, self.network.routes());
        status.peers.iter_mut().for_each(|peer| peer.known_version = known_version(peer.id));
        let engine = replica.engine.status();
        Status {
            role: engine.role.into(),
            term: engine.term,
            leader: engine.leader.unwrap_or_default(),
            commit: engine.commit,
            applied: engine.applied,
            application_applied: self.app_channels.get(group).map_or(0, |app_channel| app_channel.cursor.applied()),
            first_index: engine.first_index,
            retained_since_ns: engine.retained_since_ns,
            last_index: engine.last_index,
            snapshot_index: engine.snapshot_index,
            snapshot_bytes: engine.snapshot_bytes,
            timestamp_ns: engine.timestamp_ns,
            machine_version: engine.version,
            first_command_obstacle: None,
            known_version: known_version(self.node.id).unwrap_or(0),
            group_health: None,
            machine: None,
            ..status.with_engine_counters(engine.counters)
        }
    }
}

fn listed_peer(status: PeerStatus) -> ListedPeer {
    let PeerStatus { id, address, connected, trouble, matched, state, impairment, known_version, stall, .. } = status;
    let impairment = impairment.map(|impairment| impairment.name().to_owned());
    ListedPeer {
        id,
        address,
        connected,
        trouble,
        matched,
        state: state.map(str::to_owned),
        impairment,
        known_version,
        stall,
    }
}
