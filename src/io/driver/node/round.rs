//! The steps of a node's round (one iteration of its main loop), on the real disk, network and application channels.
//! [`crate::node::main_loop::round`] orders them.

use prost::Message as _;
use tokio::time::Instant;

use super::{Driver, Stop, clock_reading};
use crate::app_channel::Completion;
use crate::driver::captures;
use crate::engine::{GroupId, SnapshotMarker};
use crate::messages::client::Reply;
use crate::messages::{Refusal, RefusalCode};
use crate::node::main_loop::output::ToClient;
use crate::node::main_loop::round::Environment;
use crate::node::{ClockReading, Node, Output, Routes};

impl Environment for Driver {
    type Stop = Stop;

    fn node(&mut self) -> &mut Node {
        &mut self.node
    }

    fn with_routes<T>(&mut self, f: impl FnOnce(&mut Node, &dyn Routes) -> T) -> T {
        f(&mut self.node, &self.network)
    }

    fn now(&self) -> ClockReading {
        clock_reading(self.started_at)
    }

    fn pass_disk_results(&mut self) -> Result<(), Stop> {
        let report = self.data.persister.take_report();
        let is_low_on_space = report.figures.compaction_requests > self.data.figures.compaction_requests;
        self.data.figures = report.figures;
        self.node.handle_disk_usage(report.figures.bytes, report.figures.free_bytes);
        if is_low_on_space {
            self.free_disk_space();
        }
        self.node.handle_log_history(report.figures.history);
        self.app_channels.record_log(report.figures, report.fsyncs);
        if let Some(failure) = report.failure {
            return Err(failure.into());
        }
        let has_readies = !report.durable.groups.is_empty();
        let has_record = report.durable.node_record.is_some();
        self.node.handle_durable(report.durable);
        if has_readies {
            self.node.handle_durable_batch(self.data.figures.durable_batch);
        }
        if has_record {
            self.network.notify_record_durable();
        }
        if has_readies {
            self.warn_if_disk_is_slow(self.data.figures.last_fsync, "took");
        }
        for captures::CaptureOutcome { group, index, result } in self.data.captures.take_outcomes() {
            self.node.handle_captured(group, index, result.map(|file| *file.name()));
        }
        for name in report.missing_snapshots {
            self.node.handle_snapshot_missing(name);
        }
        for (name, damage) in self.verifications.take_outcomes() {
            self.node.handle_snapshot_verified(name, damage.as_deref());
        }
        Ok(self.deliver_restores()?)
    }

    fn pass_network_events(&mut self) {
        let mut occurred = std::mem::take(&mut self.incoming.event_buffer);
        self.incoming.events.take(&mut occurred);
        if let Some(arrivals) = &mut self.incoming.fault_filter {
            arrivals.apply(&mut occurred, Instant::now());
        }
        for event in occurred.drain(..) {
            self.handle_network_event(event);
        }
        self.incoming.event_buffer = occurred;
    }

    fn pass_calls(&mut self) -> Result<(), Stop> {
        let is_hung = self.is_application_hung();
        Ok(self.service().pass_calls(is_hung)?)
    }

    fn on_tick(&mut self) {
        self.warn_if_disk_is_slow(self.data.persister.busy_for(), "has been in progress for");
    }

    fn run_outputs(&mut self) -> Result<(), Stop> {
        while let Some(output) = self.node.next_output() {
            match output {
                Output::Send { to, packet } => {
                    if !self.send(to, &packet) {
                        self.node.handle_unsent(to, &packet);
                    }
                }
                Output::Write(task) => self.data.tasks.push(task),
                Output::Deliver(group, completion) => self.deliver(group, completion),
                Output::SendToClient { connection, answer: ToClient::Answered { call, index, answer } } => {
                    self.network.answer_read(connection, call, index, answer);
                }
                Output::SendToClient { connection, answer } => self.send_to_client(connection, &answer),
                Output::AnswerStatus { group, connection, call } => self.answer_status(group, connection, call),
                Output::RefuseClient { connection, reason } => {
                    self.network.refuse_client(connection, Refusal::new(RefusalCode::Busy, reason));
                }
                Output::RedirectClients => self.network.redirect_clients(),
                Output::LimitReached(limit) => self.network.limits().record_refusal(limit),
                Output::AnswerTool(caller, answer) => self.answer_tool(caller, answer),
                Output::SendSnapshot { name, message } => self.send_snapshot(&name, &message),
                Output::VerifySnapshot(name) => self.verifications.begin(name),
                Output::Capture { group, marker: SnapshotMarker { index, term, meta } } => {
                    let capture = self.data.captures.begin(group, index, term, meta.encode());
                    self.deliver(group, Completion::Capture(capture));
                }
                Output::Restore(name) => self.restore(name)?,
                Output::DiscardCompletions(group) => {
                    self.pending_restores.remove(&group);
                }
                Output::CloseGroup { group, reason } => {
                    self.pending_restores.remove(&group);
                    self.app_channels.close(group, reason);
                }
                Output::RemoveSnapshots { mut keep } => {
                    keep.extend(self.pending_restores.values().flatten().map(|restore| restore.name));
                    self.data.remove_snapshots(self.id, keep);
                }
                Output::LearnAddress { peer, source, address } => self.network.learn_address(peer, source, &address),
                Output::AskSeeds(seeds) => self.network.ask_seeds(seeds),
                Output::LearnDiscovered { peer, at } => self.network.learn_discovered(peer, at),
                Output::StopDialling(peer) => self.network.stop_dialling(peer),
                Output::ClearGuesses => self.network.clear_guesses(),
                Output::Disconnect(peer) => self.network.remove_peer(peer),
                Output::MembersChanged => self.app_channels.outdate_status(),
                Output::LogAutoChanges(changes) => {
                    tracing::debug!(node = self.id, ?changes, "this node proposes an automatic membership change");
                }
            }
        }
        Ok(())
    }

    fn write_batch(&mut self) {
        self.data.write();
    }

    fn send_packets(&mut self) {
        self.network.flush();
    }

    fn unapplied_bytes(&self, group: GroupId) -> Option<usize> {
        if self.is_application_hung() || self.pending_restores.contains_key(&group) {
            return None;
        }
        self.app_channels.get(group).map(|app_channel| app_channel.completions.unapplied_bytes())
    }

    fn unapplied_bytes_of_groups(&self) -> usize {
        self.app_channels.main_log().completions.unapplied_bytes_of_groups()
    }

    fn on_entries_delivered(&mut self, group: GroupId, has_withheld: bool) {
        self.service().update_group_channel(group, has_withheld);
    }

    fn send_completions(&mut self, has_ticked: bool) {
        self.service().update_status(has_ticked);
        if !self.is_application_hung() {
            self.app_channels.push();
        }
    }
}

impl Driver {
    fn answer_status(&mut self, group: GroupId, connection: u64, call: u64) {
        let status = self.service().status_for_client(group, connection);
        let index = status.application_applied;
        let answer = status.encode_to_vec();
        self.network.send_to_client(connection, Reply::Answered { call, index, answer: &answer });
    }
}
