//! Decides when to write the node record, which the data directory stores about this node. It contains the bootstrap
//! stage, and for each peer the last *start* (one run of its process) that this node has accepted and what the peer's
//! disk holds.
//!
//! The bootstrap stages are `Unformed`, `Prepared` (this node has stored the data directories of all initial members)
//! and `Formed` (all initial members have stored them).

use std::collections::BTreeMap;
use std::time::Duration;

use super::peer_admission::Members;
use crate::engine::membership::bootstrap::{BootstrapReport, BootstrapStage, ClusterMismatch};
use crate::engine::{Fault, NodeId};
use crate::ids::WHOLE_LOG;
use crate::messages::Source;
use crate::mutants::{self, Mutant};
use crate::node::{BootstrapGuard, Node, Output, Packet, Routes, WriteTask};

/// How often a node reports its stage of forming the cluster to its peers until it is formed. A report can be lost with
/// its connection.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the node warns that the cluster is not formed yet, or has no leader.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
/// How often the peers' terms, votes and acknowledged indexes are written. New starts of peers are written at once.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node that refuses to bootstrap keeps running. The other initial members then connect to it, and report the
/// same reason instead of a missing member.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);

/// The records that are being written, and the times of the last write, report and warning.
#[derive(Default)]
pub(in crate::node) struct Records {
    /// Stages of forming the cluster that are being written, by record number.
    stages: BTreeMap<u64, BootstrapStage>,
    written_at: Duration,
    reported_at: Duration,
    warned_at: Duration,
    /// When the node stops, because its application must not begin a new cluster (rule E31).
    refuses_at: Option<Duration>,
    /// The index last reported to the peers: this node's disk holds everything committed up to it.
    reported_durable: u64,
    /// The number of the last durable batch (one atomic write to the log) that has data of a group. `reported_batch` is
    /// the last such number that was reported to the peers.
    durable_batch: u64,
    reported_batch: u64,
}

impl Records {
    pub(in crate::node) fn new(now: Duration) -> Self {
        Self { written_at: now, reported_at: now, warned_at: now, ..Self::default() }
    }
}

impl Node {
    /// Makes a stage of forming the cluster durable.
    pub(in crate::node) fn store_stage(&mut self, stage: Option<BootstrapStage>) {
        // Only one stage is written at a time: a stage names the data directories of the initial members, and while one
        // such set is being written, no other may be accepted (rule M1). A stage that is dropped here is not lost: once
        // the write is durable, `Bootstrap::handle_stage_stored` derives the next stage from the peers' reports.
        if !self.records.stages.is_empty() {
            return;
        }
        let Some(stage) = stage else { return };
        // Only an initial member becomes `Prepared`. A node that joins becomes `Formed` at once.
        if let BootstrapStage::Prepared(initial_members) = &stage
            && self.settings.bootstrap_refusal.is_some()
        {
            let delay = if initial_members.len() > 1 { REFUSAL_DELAY } else { Duration::ZERO };
            self.records.refuses_at.get_or_insert(self.now.uptime + delay);
            return;
        }
        let (number, record) = {
            let mut members = self.members.borrow_mut();
            if let BootstrapStage::Unformed = members.record.stage
                && let Some(initial_members) = stage.identities()
            {
                // All initial members have stated their versions: to this node, or else to the peer whose stage it
                // adopts.
                let lowest = initial_members.keys().map(|initial_member| members.stated_version(*initial_member)).min();
                let version = lowest.unwrap_or(0).max(members.bootstrap.reported_bootstrap_version());
                members.record.bootstrap_version = version;
                if self.settings.name.is_none() && self.settings.bootstrap_guard != BootstrapGuard::Off {
                    members.record.bootstrapped_at_ns = self.now.clock.wall_ns;
                }
            }
            members.record.stage = stage.clone();
            members.next_record()
        };
        // The engine needs `bootstrap_version` in case this node becomes the first leader.
        self.share_versions();
        self.push_output(Output::Write(WriteTask::NodeRecord { number, record }));
        self.records.stages.insert(number, stage);
    }

    /// The node records up to this number are durable, so the bootstrap stages in them take effect.
    pub(in crate::node) fn handle_record_durable(&mut self, number: u64) {
        self.members.borrow_mut().set_record_durable(number);
        let later = self.records.stages.split_off(&(number + 1));
        for (_, stage) in std::mem::replace(&mut self.records.stages, later) {
            self.handle_stage_durable(stage);
        }
    }

    /// Reports a stage to the peers, which is safe only now that it is durable, and stores the next one if it is due.
    fn handle_stage_durable(&mut self, stage: BootstrapStage) {
        let initial_members = match &stage {
            BootstrapStage::Formed(initial_members) => Some(initial_members.clone()),
            BootstrapStage::Unformed | BootstrapStage::Prepared(_) => None,
        };
        let next = self.members.borrow_mut().bootstrap.handle_stage_stored(stage);
        self.reporting.is_status_changed = true;
        self.report_bootstrap(self.other_members());
        if let Some(initial_members) = initial_members {
            self.replica.engine.handle_formed(&initial_members);
            tracing::info!(node = self.id, "the cluster {:?} is formed", self.settings.cluster);
        }
        self.store_stage(next);
    }

    /// Handles a peer's report: its stage of forming the cluster, and the members that it knows.
    pub(in crate::node) fn handle_report(&mut self, peer: NodeId, report: &[u8]) {
        let Some(report) = BootstrapReport::decode(report) else { return };
        if !self.members.borrow().bootstrap.is_formed() {
            self.continue_bootstrap();
        }
        let outcome = self.members.borrow_mut().bootstrap.handle_report(peer, report.clone());
        match outcome {
            Ok(next) => {
                self.store_stage(next);
                let new_addresses = self.members.borrow_mut().learn_addresses(&report);
                for (peer, address) in new_addresses {
                    self.push_output(Output::LearnAddress { peer, source: Source::Reported, address });
                }
            }
            Err(mismatch) => {
                self.members.borrow_mut().note_mismatch(&mismatch);
                match mismatch {
                    // This node no longer belongs to the cluster. It stops for that reason, and logs it then.
                    ClusterMismatch::Removed(id) | ClusterMismatch::Superseded(id) if id == self.id => {}
                    // The peer was removed. It learns of that too, and disconnects.
                    ClusterMismatch::Removed(id) if id == peer => tracing::debug!(node = self.id, peer, "{mismatch}"),
                    mismatch if self.may_log(("mismatch", peer, mismatch.to_string())) => {
                        tracing::error!(
                            node = self.id,
                            peer,
                            "node {peer} does not belong to this cluster: {mismatch}"
                        );
                    }
                    _ => {}
                }
            }
        }
    }

    /// Runs at each tick until the cluster is formed: repeats this node's reports, and warns of what is missing.
    pub(in crate::node) fn tick_bootstrap(&mut self, routes: &dyn Routes) {
        self.continue_bootstrap();
        let now = self.now.uptime;
        if let Some(reason) = &self.settings.bootstrap_refusal
            && self.records.refuses_at.is_some_and(|at| at <= now)
        {
            self.fault = Some(Fault::BootstrapRefused { reason: reason.clone() });
        }
        if now.saturating_sub(self.records.reported_at) > REPORT_INTERVAL {
            self.records.reported_at = now;
            for peer in self.other_members() {
                self.send_reports(peer);
            }
        }
        if now.saturating_sub(self.records.warned_at) > WARN_INTERVAL {
            self.records.warned_at = now;
            tracing::warn!(node = self.id, "{}", self.why_not_formed(routes));
        }
    }

    /// Warns if there has been no leader for some time, for example because there is no majority.
    pub(in crate::node) fn warn_if_leaderless(&mut self, routes: &dyn Routes) {
        let now = self.now.uptime;
        if self.replica.engine.leader().0.is_some() {
            self.records.warned_at = now;
        } else if now.saturating_sub(self.records.warned_at) > WARN_INTERVAL {
            self.records.warned_at = now;
            let missing =
                self.describe_disconnected_members(routes).unwrap_or_else(|| "connected to all members".into());
            tracing::warn!(node = self.id, "no leader, so nothing can be committed; {missing}");
        }
    }

    /// Sends what a peer may have missed: this node's stage of forming the cluster, the state of its replicas, the
    /// index up to which its disk holds everything committed, and the load of the groups that it leads.
    pub(in crate::node) fn send_reports(&mut self, peer: NodeId) {
        let report = self.members.borrow().bootstrap.report().encode();
        self.send(peer, Packet::Bootstrap(report));
        // Once the durable index has arrived, the peer may count this node as a working voter (rule H3). The report of
        // unhealthy replicas must arrive first, or the peer would overestimate how many failures the cluster tolerates.
        if let Some(report) = self.groups.status_reports.report() {
            self.send(peer, report);
        }
        self.send(peer, Packet::Durable(self.replica.group, self.records.reported_durable));
        if self.records.reported_batch > 0 {
            // With the pseudo group `WHOLE_LOG`, the number is a batch and not an index.
            self.send(peer, Packet::Durable(WHOLE_LOG, self.records.reported_batch));
        }
        if let Some(load) = self.groups.balance.reported_load() {
            self.send(peer, Packet::Load(load));
        }
    }

    /// Notes that the log is durable up to this batch, which has data of a group. A batch with only a node record does
    /// not count. Peers store each reported batch in their own node records, so two nodes would otherwise make each
    /// other write records for ever.
    pub fn handle_durable_batch(&mut self, batch: u64) {
        self.records.durable_batch = batch;
    }

    /// Writes the node record: at once if a peer's handshake waits for it, otherwise at intervals. After a tick, it
    /// first updates what the record says about the followers, and reports this node's durable index for their records.
    pub(in crate::node) fn write_record_if_due(&mut self, has_ticked: bool) {
        if has_ticked {
            self.note_acknowledged();
            self.report_durable();
        }
        let is_interval_over = self.now.uptime.saturating_sub(self.records.written_at) > WRITE_INTERVAL;
        match is_interval_over {
            true => self.write_record_if(Members::is_changed),
            false if mutants::on(Mutant::RecordOnlyWhenLate) => {}
            false => self.write_record_if(Members::is_write_due),
        }
    }

    /// As the leader, remembers which committed entries the followers hold. A follower that restarts without them is
    /// refused, because its data directory was rolled back.
    fn note_acknowledged(&mut self) {
        let status = self.replica.engine.status();
        let mut members = self.members.borrow_mut();
        for (peer, progress) in status.peers {
            if let Some(progress) = progress {
                members.update_peer_record(peer, |peer| peer.note_acknowledged(progress.matched.min(status.commit)));
            }
        }
    }

    /// Reports to the peers what this node's disk holds, even while another node leads. If the disk is rolled back
    /// later, they detect it.
    pub(in crate::node) fn report_durable(&mut self) {
        let index = self.replica.engine.durable_index();
        if index > std::mem::replace(&mut self.records.reported_durable, index) {
            for peer in self.other_members() {
                self.send(peer, Packet::Durable(self.replica.group, index));
            }
        }
        let batch = self.records.durable_batch;
        if batch > std::mem::replace(&mut self.records.reported_batch, batch) {
            for peer in self.other_members() {
                self.send(peer, Packet::Durable(WHOLE_LOG, batch));
            }
        }
    }

    /// Whether `report_durable` has nothing new to send.
    pub(in crate::node) fn has_reported_durable(&self) -> bool {
        let Records { reported_durable, durable_batch, reported_batch, .. } = self.records;
        reported_durable == self.replica.engine.durable_index() && reported_batch == durable_batch
    }

    /// Writes all that is known about the peers, when the node ends properly.
    pub fn write_final_record(&mut self) {
        self.note_acknowledged();
        self.write_record_if(Members::is_changed);
    }

    fn write_record_if(&mut self, is_needed: impl FnOnce(&Members) -> bool) {
        let (number, record) = {
            let mut members = self.members.borrow_mut();
            if !is_needed(&members) {
                return;
            }
            members.next_record()
        };
        self.records.written_at = self.now.uptime;
        self.push_output(Output::Write(WriteTask::NodeRecord { number, record }));
    }
}
