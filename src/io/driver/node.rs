//! The driver: one thread that passes events to a node, and carries out its outputs.
//!
//! One iteration of its loop is a *round*. An application channel ([`AppChannel`]) has the queues and the shared state
//! between the driver and the application, for one Raft group.

mod admin;
mod data_dir;
mod restores;
mod round;
mod verifications;

use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use self::admin::BackupFiles;
use self::data_dir::DataDir;
use self::restores::PendingRestores;
use self::verifications::Verifications;
use super::captures::{Captures, describe_error};
use super::clock;
use super::faults::FaultFilter;
use super::options::NodeOptions;
use super::persister::{Persister, PersisterEnd};
use super::second_cluster_mark;
use super::start::{self, ListenGuard, Resumed, StartError, Started};
use crate::app_channel::measures::Refusals;
use crate::app_channel::{AppChannel, Completion, Exclusion, Fatal, PeerTraffic};
use crate::driver::thread::DriverWaker;
use crate::engine::{Fault, MAIN_LOG, NodeId};
use crate::ids::LED_GROUPS;
use crate::messages::{MemoryReport, NetworkEvent};
use crate::node::application::channels::{AppChannelService, AppChannels, Transport};
use crate::node::identity::node_record::NodeRecord;
use crate::node::identity::peer_admission::PeerAdmission;
use crate::node::main_loop::output::ToClient;
use crate::node::main_loop::round::{Environment as _, round};
use crate::node::{APPLY_BATCH_BYTES, ClockReading, Node, Packet, Replica, Routes};
use crate::storage::StorageError;
use crate::storage::disk::LOG_BYTES;
use crate::storage::snapshot::SnapshotName;
use crate::system::panics::{message_of, until_task_panics};
use crate::transport::{self, Events, LogLimiter, Network};

/// How long to wait until the network has written its last messages.
const NETWORK_STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait until the peers have closed their connections, after this node has announced that it closes.
const DISCONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Why the node stops without being asked to.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error(
        "the log or a snapshot failed, so this node has stopped: {0}. Exit this process before you start the node \
         again"
    )]
    Storage(#[from] StorageError),
    #[error("this node cannot continue: {0}")]
    Fault(Fault),
    #[error("a test has crashed this node on purpose")]
    Crashed,
    #[error(transparent)]
    Ended(#[from] Exclusion),
    #[error("the consensus engine panicked, so this node stops and leaves its log unchanged; please report this: {0}")]
    Panic(String),
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        match fault {
            // A failed read of the log is reported as a disk error, not as a fault of the engine.
            Fault::Storage(error) => Self::Storage(error),
            fault => Self::Fault(fault),
        }
    }
}

impl From<Stop> for Fatal {
    fn from(stop: Stop) -> Self {
        Self {
            is_disk_failure: matches!(stop, Stop::Storage(_)),
            is_build_outdated: matches!(stop, Stop::Fault(Fault::RefusedAsOlderBuild { .. })),
            ..Self::new(stop.to_string())
        }
    }
}

/// Runs one node from its start to its end, on the caller's thread. Returns why it stopped; `None` if it was closed.
pub async fn run(mut options: NodeOptions, app_channel: AppChannel, wake: Arc<Notify>) -> Option<Fatal> {
    let started = start::start(&mut options);
    let id = options.id;
    let fatal = match started.and_then(|started| Driver::new(options, started, app_channel, wake)) {
        Ok(driver) => driver.run().await,
        Err(error) => Some(Fatal { is_misconfigured: error.is_misconfiguration(), ..Fatal::new(error.to_string()) }),
    };
    if let Some(Fatal { message, .. }) = &fatal {
        tracing::error!(node = id, "{message}");
    }
    fatal
}

impl Routes for Network {
    fn is_connected(&self, peer: NodeId) -> bool {
        self.is_connected(peer)
    }

    fn connected_peers(&self) -> Vec<NodeId> {
        Network::connected_peers(self)
    }

    fn snapshot_bytes_received(&self) -> u64 {
        Network::snapshot_bytes_received(self)
    }

    fn address_of(&self, peer: NodeId) -> Option<String> {
        Network::address_of(self, peer)
    }

    fn last_dialled_address(&self, peer: NodeId) -> Option<String> {
        Network::last_dialled_address(self, peer)
    }

    fn dial_error(&self, peer: NodeId) -> Option<String> {
        Network::dial_error(self, peer)
    }

    fn listen_address(&self) -> String {
        self.local_address().to_string()
    }

    fn client_may_write(&self, connection: u64) -> bool {
        Network::client_may_write(self, connection)
    }

    fn client_address(&self, connection: u64) -> String {
        Network::client_address(self, connection)
    }
}

impl Transport for Network {
    fn routes(&self) -> &dyn Routes {
        self
    }

    fn traffic(&self, peer: NodeId) -> PeerTraffic {
        Network::traffic(self, peer)
    }

    fn report_memory(&self, memory: MemoryReport) {
        Network::report_memory(self, memory);
    }

    fn memory(&self) -> Option<MemoryReport> {
        Network::memory(self)
    }

    fn client_connections(&self) -> usize {
        Network::client_connections(self)
    }

    fn refusals(&self) -> Refusals {
        self.limits().refusals()
    }

    fn unreached_address(&self) -> Option<SocketAddr> {
        self.is_unreachable().then(|| self.local_address())
    }

    fn certificates(&self) -> (Option<u64>, Option<String>) {
        (self.certificates_expire_s(), self.certificates_trouble())
    }
}

/// After a round that has polled this many groups, the network's tasks get [`STEPS_AFTER_LONG_ROUND`] steps.
const LONG_ROUND_GROUPS: usize = 32;
const STEPS_AFTER_LONG_ROUND: usize = 4;

struct Driver {
    id: NodeId,
    options: NodeOptions,
    node: Node,
    /// When the driver started. The node's time is measured from this instant.
    started_at: Instant,
    data: DataDir,
    network: Network,
    incoming: Incoming,
    app_channels: AppChannels,
    pending_restores: PendingRestores,
    verifications: Verifications,
    wake: Arc<Notify>,
    /// Limits how often the same message is logged.
    log_limiter: LogLimiter,
    backup_files: BackupFiles,
    /// Held while the node runs. An application that uses locks holds it too ([`AppChannel::work_mark`]).
    _work_mark: Option<Arc<dyn Send + Sync>>,
}

/// The receiving side of the network: the listening socket, peer admission, and the connections' events.
struct Incoming {
    listening: Option<ListenGuard>,
    events: Events,
    /// Delays or drops received events, if a test simulates faults.
    fault_filter: Option<FaultFilter>,
    /// The network events of the current round. Kept from round to round, to reuse the memory.
    event_buffer: Vec<NetworkEvent>,
}

impl Driver {
    fn new(
        options: NodeOptions,
        started: Started,
        app_channel: AppChannel,
        wake: Arc<Notify>,
    ) -> Result<Self, StartError> {
        let Started {
            resumed: Resumed { engine, groups, writer, snapshots, members },
            listener,
            listening,
            client_socket,
            tls,
            work_mark,
        } = started;
        let name = format!("aioraft-log-{}", options.id);
        let listen_error = |source| StartError::Listen { address: "the node's address".into(), source };
        let persister =
            Persister::start(writer, wake.clone(), name, options.dispatch.clone()).map_err(StartError::Thread)?;
        let events = Events::new(wake.clone());
        let driver = wake.clone();
        let peer_admission =
            Rc::new(PeerAdmission::new(members.clone(), move || driver.notify_one(), options.tuning.admin_from));
        let network_options = transport::NetworkOptions {
            tls: tls.map(Rc::new),
            admits_only_own_user: options.admits_only_own_user,
            ..transport::NetworkOptions::of_node(&options.tuning)
        };
        let mut network =
            Network::start(listener, options.id, peer_admission, network_options, events.clone(), snapshots.clone())
                .map_err(listen_error)?;
        if let Some(socket) = client_socket {
            network.serve_clients(socket);
        }
        for (peer, addresses) in members.borrow().peers_to_dial(&options.members, !options.seeds.is_empty()) {
            network.set_peer(peer, addresses);
        }
        let mut app_channels = AppChannels::new(app_channel.clone());
        app_channels.deliver(MAIN_LOG, Completion::Listening { address: network.local_address() });
        if let Some(faults) = &options.faults {
            // Clears a request to crash that was meant for an earlier run of this node.
            faults.take_crash_request(options.id);
        }
        let NodeRecord { boot, identity, .. } = members.borrow().record.clone();
        let settings = options.node_settings();
        let work_mark = work_mark.map(|mark| Arc::new(mark) as Arc<dyn Send + Sync>);
        if let Some(mark) = &work_mark {
            app_channel.work_mark.get_or_init(|| Arc::downgrade(mark));
        }
        let captures =
            Captures::new(options.id, snapshots.clone(), Box::new(DriverWaker(wake.clone())), options.dispatch.clone());
        let verifications = Verifications::new(snapshots.clone(), wake.clone());
        let started_at = Instant::now();
        let mut driver = Self {
            id: options.id,
            node: Node::new(
                settings,
                Replica::new(engine, app_channel.results.clone(), APPLY_BATCH_BYTES),
                app_channel.cursor.clone(),
                groups,
                members,
                clock_reading(started_at),
            ),
            started_at,
            data: DataDir::new(persister, snapshots, captures),
            network,
            incoming: Incoming {
                listening,
                events,
                fault_filter: options.faults.clone().map(|faults| FaultFilter::new(faults, options.id)),
                event_buffer: Vec::new(),
            },
            app_channels,
            pending_restores: PendingRestores::new(),
            verifications,
            wake,
            log_limiter: LogLimiter::default(),
            backup_files: BackupFiles::default(),
            _work_mark: work_mark,
            options,
        };
        driver.service().publish_status();
        tracing::info!(node = driver.id, boot, identity = %format!("{identity:032x}"), "node {} started", driver.id);
        Ok(driver)
    }

    /// Runs until the application closes the node, or the node must stop. Returns why it had to stop; `None` if it was
    /// closed.
    async fn run(mut self) -> Option<Fatal> {
        let ended = until_task_panics(self.run_rounds()).await;
        let outcome = ended.unwrap_or_else(|panic| Some(Fatal::new(panic.to_string())));
        if outcome.is_none() {
            self.node.close(&self.network);
        }
        let clean = outcome.as_ref().is_none_or(|fatal| fatal.exclusion.is_some());
        self.node.finish(clean);
        // This fails only if a snapshot cannot be read, which no longer matters: the node ends anyway.
        let _ = self.run_outputs();
        self.app_channels.close_all(outcome.as_ref());
        self.shut_down(clean).await;
        outcome
    }

    async fn run_rounds(&mut self) -> Option<Fatal> {
        loop {
            match catch_unwind(AssertUnwindSafe(|| self.round())) {
                Ok(Ok(ControlFlow::Continue(()))) => self.wait().await,
                Ok(Ok(ControlFlow::Break(()))) => break None,
                Ok(Err(Stop::Ended(ended))) => {
                    self.node.handle_exclusion(ended, &self.network);
                    break Some(Fatal { exclusion: Some(ended), ..Fatal::new(ended.to_string()) });
                }
                Ok(Err(Stop::Fault(fault))) => {
                    second_cluster_mark::record(self.options.data_dir.as_deref(), &fault);
                    break Some(Stop::Fault(fault).into());
                }
                Ok(Err(stop)) => break Some(stop.into()),
                Err(panic) => break Some(self.panic_reason(panic.as_ref()).into()),
            }
        }
    }

    /// Returns why the engine panicked. raft-rs panics if it cannot read the log, which is an error of the disk.
    fn panic_reason(&self, panic: &(dyn std::any::Any + Send)) -> Stop {
        if let Some(failure) = self.node.take_read_failure() {
            return failure.into();
        }
        Stop::Panic(message_of(panic).to_owned())
    }

    async fn wait(&mut self) {
        // A network task gets one step between two rounds, and the transfer of a snapshot needs about twenty. While rounds
        // are long and follow each other at once, that would take a second.
        if self.node.groups_in_round() >= LONG_ROUND_GROUPS {
            for _ in 0..STEPS_AFTER_LONG_ROUND {
                tokio::task::yield_now().await;
            }
        }
        let wakes = self.node.sleep();
        let mut until = self.started_at + wakes.up;
        let deadline = Duration::from_nanos(wakes.boottime_ns.saturating_sub(clock::boottime_ns()));
        if let Some(deadline) = Instant::now().checked_add(deadline) {
            until = until.min(deadline);
        }
        if let Some(next_arrival) = self.incoming.fault_filter.as_ref().and_then(FaultFilter::next_due) {
            until = until.min(next_arrival);
        }
        tokio::select! {
            biased;
            () = self.wake.notified() => {}
            // There is more work. First let the network's tasks run.
            () = tokio::task::yield_now(), if self.node.has_more() => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }

    fn round(&mut self) -> Result<ControlFlow<()>, Stop> {
        if self.options.faults.as_ref().is_some_and(|faults| faults.take_crash_request(self.id)) {
            return Err(Stop::Crashed);
        }
        round(self)
    }

    fn service(&mut self) -> AppChannelService<'_> {
        AppChannelService { app_channels: &mut self.app_channels, node: &mut self.node, network: &self.network }
    }

    fn send(&mut self, to: NodeId, packet: &Packet) -> bool {
        let is_lost = self.options.faults.as_ref().is_some_and(|faults| faults.loses_at_sender((self.id, to), packet));
        self.network.send(to, |batch| match packet {
            _ if is_lost => Ok(()),
            Packet::Raft(group, message) => batch.raft(*group, message),
            Packet::Forward(group, command) => batch.propose(*group, command),
            Packet::Reject(group, rejected) => batch.rejected(*group, rejected),
            Packet::Bootstrap(report) => batch.bootstrap(report),
            Packet::Durable(group, index) => batch.durable(*group, *index),
            Packet::Load(load) => batch.durable(LED_GROUPS, *load),
            Packet::Groups(report) => batch.groups(report),
            Packet::Dropped(group, reason) => batch.dropped(*group, reason),
        })
    }

    fn send_to_client(&self, connection: u64, answer: &ToClient) {
        let results_of = |group| self.app_channels.get(group).map(|app_channel| &*app_channel.results);
        self.node.with_reply(answer, &self.network, results_of, |reply| self.network.send_to_client(connection, reply));
    }

    fn send_snapshot(&mut self, name: &SnapshotName, message: &raft::eraftpb::Message) {
        let peer = message.to;
        let group = name.group;
        let index = name.index;
        match self.data.snapshots.open(name) {
            Ok(file) => {
                tracing::info!(
                    node = self.id,
                    peer,
                    group,
                    index,
                    bytes = name.bytes,
                    "node {peer} needs compacted entries: sending it the snapshot of entry {index}"
                );
                self.network.send_snapshot(peer, group, message, file);
            }
            Err(error) => {
                let error = describe_error(&error);
                if self.may_log(("snapshot", &error)) {
                    tracing::warn!(node = self.id, peer, "the snapshot that node {peer} needs cannot be read: {error}");
                }
                self.node.handle_snapshot_sent(peer, group, false);
            }
        }
    }

    /// Frees disk space when the disk is almost full or the log is much too long. Each engine takes a snapshot, and
    /// removes its whole log up to that snapshot.
    fn free_disk_space(&mut self) {
        self.node.handle_disk_shortage();
        let free_bytes = self.data.figures.free_bytes;
        if free_bytes < LOG_BYTES && self.may_log("short of room") {
            let free_mib = free_bytes >> 20;
            let remedy = if self.options.takes_snapshots {
                "the node takes a snapshot, and removes the log before it"
            } else {
                "the log grows until the disk is full, since the state machine has no snapshot()"
            };
            tracing::warn!(
                node = self.id,
                free_mib,
                "the disk of the data directory is nearly full, with {free_mib} MiB left: {remedy}; free some space"
            );
        }
    }

    /// Warns of a slow disk. If an fsync takes a large part of the election timeout, a cluster can lose its leader
    /// (rule P4). An fsync that hangs is reported before it ends. `verb` precedes the duration in the warning: "took",
    /// or "has been in progress for".
    fn warn_if_disk_is_slow(&mut self, took: Duration, verb: &str) {
        let slow = took > self.options.tuning.election_timeout / 2;
        if slow && self.may_log("slow disk") {
            let fsync_ms = took.as_millis() as u64;
            let election_timeout_ms = self.options.tuning.election_timeout.as_millis() as u64;
            tracing::warn!(
                node = self.id,
                fsync_ms,
                election_timeout_ms,
                "an fsync of the log {verb} {fsync_ms} ms, more than half of the election timeout: the disk is too \
                 slow or shared, or no file descriptor is free"
            );
        }
    }

    fn handle_network_event(&mut self, event: NetworkEvent) {
        if let NetworkEvent::ToolDisconnected { connection } = event {
            self.backup_files.forget(connection);
        }
        self.node.handle(event, &self.network);
    }

    fn may_log(&mut self, what: impl Hash) -> bool {
        self.log_limiter.may_log(what, Instant::now())
    }

    fn is_application_hung(&self) -> bool {
        self.options.faults.as_ref().is_some_and(|faults| faults.is_hung(self.id))
    }

    /// Ends the network and the persist thread within a limited time. After a failure, the limit is shorter and nothing
    /// more is written.
    async fn shut_down(mut self, clean: bool) {
        self.incoming.listening = None;
        if clean {
            let _ = tokio::time::timeout(DISCONNECT_TIMEOUT, self.network.disconnect()).await;
        }
        self.data.captures.abandon();
        self.network.shutdown();
        let _ = tokio::time::timeout(NETWORK_STOP_TIMEOUT, self.network.join()).await;
        if clean {
            self.node.write_final_record();
            let _ = self.run_outputs();
            self.data.write();
        }
        self.data.persister.stop(if clean { PersisterEnd::Clean } else { PersisterEnd::Abandoned });
        // Another node can open the data directory once the threads have ended. If the disk hangs, this node waits only
        // until the deadline: the persist thread ends after its fsync, and no call depends on it.
        let deadline = Instant::now() + if clean { Duration::from_secs(2) } else { NETWORK_STOP_TIMEOUT };
        while !self.data.have_writers_ended() && Instant::now() < deadline {
            let _ = tokio::time::timeout(Duration::from_millis(5), self.wake.notified()).await;
        }
        let _ = tokio::time::timeout_at(deadline, self.verifications.cancel()).await;
        let removed = async { while self.data.removals.join_next().await.is_some() {} };
        let _ = tokio::time::timeout_at(deadline, removed).await;
    }
}

fn clock_reading(begun: Instant) -> ClockReading {
    ClockReading { uptime: begun.elapsed(), clock: clock::now() }
}

#[cfg(test)]
mod tests;
