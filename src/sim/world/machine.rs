//! A machine, the process that runs on it, and the application in that process.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::clock::{Clock, Time};
use super::disk::{Directory, Disk, DiskCopy};
use super::network::{MachineId, Packet, PeerConnections, ProcessId};
use super::snapshot_transfer::copy_snapshot;
use crate::app_channel::results::Results;
use crate::app_channel::{Completion, Cursor, InboxBatch};
use crate::driver::options::JoinOptions;
use crate::driver::persister::{PersistReport, TaskBatch};
use crate::engine::{EngineProgress, FollowerIndexes, GroupId, MAIN_LOG, NodeId, SnapshotMarker};
use crate::faults::membership::KnownVoters;
use crate::hosted::HostedNode;
use crate::messages::{Addresses, NetworkEvent, Source};
use crate::node::admin::{Caller, ToTool};
use crate::node::identity::peer_admission::PeerAdmission;
use crate::node::{Node, Routes, WriteTask};
use crate::plan::Crash;
use crate::storage::snapshot::{FolderStore, SnapshotFile, SnapshotName, SnapshotStore};
use crate::storage::{LogReader, LogWriter, OpenLog};
use crate::workloads::application_state::ApplicationState;
use crate::workloads::groups::ProcessGroups;
use crate::workloads::locks::ApplicationLocks;
use crate::workloads::objects::{self, Key, Operation};

/// A machine, with everything that outlives its processes.
pub struct Machine {
    /// The id of the node that runs here. If the disk was cloned from another machine, this is that machine's node id.
    pub node: NodeId,
    pub clock: Clock,
    pub storage: MachineStorage,
    /// The process that runs on it.
    pub process: Option<Box<Process>>,
    /// How many processes have started on it.
    pub start_count: u64,
    /// When the next process starts.
    pub starts_at: Option<Time>,
    pub faults: MachineFaults,
    pub launch: Launch,
    /// Whether a node should run on this machine.
    pub should_run: bool,
    /// Whether its node is no longer expected to take part in the cluster: the disk was wiped, rolled back, or is a
    /// clone.
    pub is_written_off: bool,
    /// Whether its disk was replaced by an earlier copy, either of the same disk or of another machine's.
    pub has_old_disk: bool,
    /// The voters that its last process knew when it ended.
    pub last_voters: KnownVoters,
    /// When the next round of its process is due: one iteration of the node's loop.
    pub round_at: Time,
}

/// What a machine stores.
pub struct MachineStorage {
    pub disk: Disk,
    pub snapshots: Arc<dyn SnapshotStore>,
    /// Set if the snapshots are real files, which a fault can damage. Otherwise they are in memory.
    pub snapshot_directory: Option<Directory>,
    /// Whether a fault has damaged its log or one of its snapshots.
    pub is_damaged: bool,
    /// Whether a fault has damaged snapshots that its node can replace. That is no reason for the node to stop.
    pub had_replaceable_damage: bool,
    /// What a durable state machine has saved (rule D2).
    pub saved_state: Option<SavedState>,
    /// What it had saved at its last metadata snapshot (rule D5).
    pub synced_state: Option<SavedState>,
    /// Earlier copies of what it stores, by the time at which they were made.
    pub copies: BTreeMap<Time, StorageImage>,
}

impl MachineStorage {
    /// Replaces the snapshot store by an empty one with real files.
    pub fn use_snapshot_directory(&mut self) {
        let directory = Directory::default();
        std::fs::create_dir_all(directory.path()).expect("the simulated disks need room for their files");
        self.snapshots = Arc::new(FolderStore::without_log(Some(directory.path())));
        self.snapshot_directory = Some(directory);
    }

    /// Whether any fault has damaged one of its files.
    pub fn was_ever_damaged(&self) -> bool {
        self.is_damaged || self.had_replaceable_damage
    }

    /// Replaces everything that the machine stores.
    pub fn restore_image(&mut self, image: StorageImage) {
        self.disk.replace(image.disk);
        self.snapshots = OpenLog::in_memory().snapshots;
        self.snapshot_directory = None;
        for file in image.snapshots {
            copy_snapshot(file.as_ref(), self.snapshots.as_ref()).expect("the snapshots of an image are intact");
        }
        self.synced_state.clone_from(&image.saved_state);
        self.saved_state = image.saved_state;
    }
}

/// The arguments with which a machine's node is started.
pub struct Launch {
    /// The list of members.
    pub listed: BTreeMap<NodeId, String>,
    /// Members that the operator adds to `listed` at the next start, if the data directory's cluster is formed by then.
    pub listed_if_formed: BTreeMap<NodeId, String>,
    /// A wrong list of members, for the next start only.
    pub wrong_members: Option<BTreeMap<NodeId, String>>,
    /// If the node joins by name: that name, and the identity of the new data directory.
    pub joins: Option<JoinOptions>,
    /// Its port, which changes when the node moves to another address.
    pub port: u16,
    /// The machine whose original host name it has taken, if any.
    pub host: Option<MachineId>,
}

impl Machine {
    /// A machine with an empty disk.
    pub fn new(node: NodeId, clock: Clock, disk: Disk) -> Self {
        Self {
            node,
            clock,
            storage: MachineStorage {
                disk,
                snapshots: OpenLog::in_memory().snapshots,
                snapshot_directory: None,
                is_damaged: false,
                had_replaceable_damage: false,
                saved_state: None,
                synced_state: None,
                copies: BTreeMap::new(),
            },
            process: None,
            start_count: 0,
            starts_at: None,
            faults: MachineFaults::default(),
            launch: Launch {
                listed: BTreeMap::new(),
                listed_if_formed: BTreeMap::new(),
                wrong_members: None,
                joins: None,
                port: PORT,
                host: None,
            },
            should_run: true,
            is_written_off: false,
            has_old_disk: false,
            last_voters: KnownVoters::default(),
            round_at: Time::MAX,
        }
    }

    /// The time until which the application's event loop is paused or blocked.
    pub fn stalled_until(&self) -> Time {
        self.faults.paused_until.max(self.faults.blocked_until)
    }
}

/// The current faults of a machine.
#[derive(Default)]
pub struct MachineFaults {
    /// Whether it is without power. Then it does not even refuse connections.
    pub is_off: bool,
    /// Until this time, a proxy in front of the machine accepts connections and closes them at once, in both
    /// directions.
    pub proxy_closes_until: Time,
    /// Its process is suspended until then.
    pub paused_until: Time,
    /// The application's event loop is blocked until then.
    pub blocked_until: Time,
    /// How long its fsyncs take, and until when.
    pub slow_disk: Option<(Time, Time)>,
    /// Whether the next write fails.
    pub disk_fails: bool,
    /// Until then it runs a build that is going to be refused.
    pub build_refused_at: Option<Time>,
}

/// The state that a durable state machine has saved.
#[derive(Clone)]
pub struct SavedState {
    pub state: ApplicationState,
    /// The last entry in it: its index and term.
    pub through: (u64, u64),
}

/// What a machine stored at one moment.
#[derive(Default)]
pub struct StorageImage {
    /// The log. It is empty if it was never copied.
    pub disk: DiskCopy,
    /// The node's boot number at that time, which counts how often it was started.
    pub boot: u64,
    /// The snapshot files that the log may refer to.
    pub snapshots: Vec<Arc<dyn SnapshotFile>>,
    /// What a durable state machine had saved.
    pub saved_state: Option<SavedState>,
}

/// What a node sends to its application.
#[derive(Debug)]
pub enum ToApplication {
    /// An output of the node, such as entries to apply or a call's result, for the application of this group.
    Completion(GroupId, Completion),
    /// The request to take a snapshot of this group at this index.
    Capture(GroupId, SnapshotMarker),
}

/// The persist thread.
pub struct Persister {
    /// The log's writer.
    pub writer: Box<dyn LogWriter>,
    /// Reads what it has written.
    pub reader: Arc<dyn LogReader>,
    /// Tasks of the current round. The persist thread gets them before the round's messages are sent.
    pub tasks: Vec<WriteTask>,
    /// Tasks that have not been written.
    pub queue: Vec<WriteTask>,
    pub writing: Option<TaskBatch>,
    /// The results of finished writes that the driver has not taken yet.
    pub answer: PersistReport,
}

/// The application that uses a node: it applies entries, and receives the results of its own calls.
#[derive(Default)]
pub struct Application {
    /// What the node has sent, and the application has not handled.
    pub completions: VecDeque<ToApplication>,
    /// Whether its next turn is scheduled.
    pub is_due: bool,
    pub state: ApplicationState,
    /// The objects that were used since the state was last saved.
    pub used: Vec<Key>,
    /// Its applied index.
    pub applied: u64,
    /// The size of the entries that it has received and not applied.
    pub unapplied_bytes: usize,
    /// Whether the guest, a user's state machine that runs in the simulator, has refused an entry, or a snapshot
    /// to restore was damaged. Then the node stops, and nothing more is applied.
    pub is_poisoned: bool,
    /// The check that its replay has yet to reach.
    pub unchecked: Option<crate::engine::apply::replay_record::Check>,
    /// Read barriers that wait for the applied index: that index, and the call.
    pub barriers: Vec<(u64, u64)>,
    /// Whether a read of `commits()` is pending.
    pub is_reading_commits: bool,
    /// The index up to which `commits()` was read.
    pub read_through: u64,
    /// The groups whose last snapshot has failed.
    /// Each has its failures in a row, and the time of the last.
    pub failed_snapshots: BTreeMap<GroupId, (u32, Time)>,
    /// The locks that it holds or waits for.
    pub locks: ApplicationLocks,
}

impl Application {
    /// Performs an operation on its state machine.
    pub fn act(&mut self, operation: Operation) -> objects::Answer {
        self.used.push(operation.key);
        self.state.objects.act(operation)
    }
}

/// A process: a node and its application, from their start to their end.
pub struct Process {
    /// The process's machine, and its number among the processes that have started there.
    pub pid: ProcessId,
    pub id: NodeId,
    /// The node's name, if it joins by name.
    pub name: Option<String>,
    /// The node, which is under test.
    pub node: Node,
    pub network: ProcessNetwork,
    pub persister: Persister,
    /// The list of members that it was started with.
    pub listed: BTreeMap<NodeId, String>,
    pub queues: ApplicationQueues,
    /// The state of its engine that was last reported to the checkers.
    pub reported: ReportedState,
    pub planned_end: PlannedEnd,
    pub application: Application,
    /// The applications of all groups except the main log, which `application` serves.
    pub groups: ProcessGroups,
    /// Set if the application is a real one. `application` and `groups` are idle then.
    pub hosted: Option<HostedNode>,
    pub rounds: u64,
}

/// A process's end of the network.
pub struct ProcessNetwork {
    /// Decides which peers may connect. Like the node, this is real code under test.
    pub peer_admission: PeerAdmission,
    /// The peers that it dials, and their addresses.
    pub addresses: BTreeMap<NodeId, Addresses>,
    /// Its connections, by peer.
    pub peers: BTreeMap<NodeId, PeerConnections>,
    /// Until when a snapshot is on its way here.
    pub receives_until: Time,
    /// Grows at each tick until then.
    pub snapshot_bytes: u64,
    /// All Raft messages that it has received, with their senders, if the plan `has_duplicates`.
    pub received: Vec<(NodeId, Packet)>,
    /// What has arrived from the network since the last round.
    pub events: Vec<NetworkEvent>,
    /// Packets that are sent at the end of the round.
    pub outbox: Vec<(NodeId, Packet)>,
    /// Answers that operators' tools get after the round.
    pub tool_answers: Vec<(Caller, ToTool)>,
}

/// What passes between a node and its application.
pub struct ApplicationQueues {
    /// What the application has asked for since the last round.
    pub inbox: InboxBatch,
    /// Completions for the application, which gets them at the end of the round.
    pub completions: Vec<ToApplication>,
    /// The application's snapshots that are complete or have failed.
    pub captured: Vec<(GroupId, u64, Result<SnapshotName, String>)>,
    /// The snapshots whose files have been verified, each with its damage.
    pub verified: Vec<(SnapshotName, Option<String>)>,
    /// The application's applied index, as of the last round.
    pub cursor: Arc<Cursor>,
    /// The results of clients' commands.
    pub results: Arc<Results>,
}

/// How a process is going to end.
pub struct PlannedEnd {
    /// The scheduled crash: how many more calls of `Process::step` come before it, and its kind.
    pub crash: Option<(u32, Crash)>,
    /// How long the process stays down after its end.
    pub down: Time,
}

/// The state of an engine that the checkers saw last.
#[derive(Default)]
pub struct ReportedState {
    /// Its indexes.
    pub cursors: Option<EngineProgress>,
    /// Its record of the followers: term, end of the log, and each follower.
    pub followers: Option<(u64, u64, Vec<FollowerIndexes>)>,
    /// An applied index, and the hash of the replicated state there.
    pub digest: (u64, u64),
}

/// A view of a process's connections and addresses, which its node reads through [`Routes`].
pub struct ProcessRoutes<'a> {
    peers: &'a BTreeMap<NodeId, PeerConnections>,
    addresses: &'a BTreeMap<NodeId, Addresses>,
    snapshot_bytes: u64,
}

impl Routes for ProcessRoutes<'_> {
    fn is_connected(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.route().is_some())
    }

    fn connected_peers(&self) -> Vec<NodeId> {
        self.peers.keys().copied().filter(|peer| self.is_connected(*peer)).collect()
    }

    fn snapshot_bytes_received(&self) -> u64 {
        self.snapshot_bytes
    }

    fn address_of(&self, peer: NodeId) -> Option<String> {
        self.addresses.get(&peer).and_then(Addresses::first).map(str::to_owned)
    }

    fn last_dialled_address(&self, peer: NodeId) -> Option<String> {
        self.addresses.get(&peer)?.by_source(Source::Dialled).map(str::to_owned)
    }

    fn dial_error(&self, _peer: NodeId) -> Option<String> {
        None
    }

    fn listen_address(&self) -> String {
        String::new()
    }

    fn client_may_write(&self, _connection: u64) -> bool {
        true
    }

    fn client_address(&self, _connection: u64) -> String {
        String::new()
    }
}

impl ProcessNetwork {
    /// Its connections and addresses.
    pub fn routes(&self) -> ProcessRoutes<'_> {
        ProcessRoutes { peers: &self.peers, addresses: &self.addresses, snapshot_bytes: self.snapshot_bytes }
    }
}

impl Process {
    /// Its connections and addresses.
    pub fn routes(&self) -> ProcessRoutes<'_> {
        self.network.routes()
    }

    /// Whether its node is part of a cluster.
    pub fn is_formed(&self) -> bool {
        self.node.members.borrow().bootstrap.is_formed()
    }

    /// The node, and the connections and addresses that it needs.
    pub fn node_and_routes(&mut self) -> (&mut Node, ProcessRoutes<'_>) {
        (&mut self.node, self.network.routes())
    }

    /// The results of clients' commands in a group; `None` if the group has no application here.
    pub fn results_of(&self, group: GroupId) -> Option<&Arc<Results>> {
        if let Some(hosted) = &self.hosted {
            return hosted.app_channels.get(group).map(|app_channel| &app_channel.results);
        }
        match group {
            MAIN_LOG => Some(&self.queues.results),
            group => self.groups.applications.get(&group).map(|application| &application.results),
        }
    }

    /// Whether the application has asked for something, or has reached an index for which a caller waits.
    pub fn awaits_application(&self) -> bool {
        let has_requests = !self.queues.inbox.proposals.is_empty()
            || !self.queues.inbox.requests.is_empty()
            || !self.groups.inbox.is_empty();
        has_requests
            || !self.groups.answers.is_empty()
            || self.node.next_awaited_index(MAIN_LOG) <= self.application.applied
    }
}

/// The port of nodes that have never moved.
pub const PORT: u16 = 7400;

/// The name of the node on machine `id`, if it joins by name.
pub fn name(id: MachineId) -> String {
    format!("node-{id}")
}

/// The address of machine `id`.
pub fn address(id: MachineId, port: u16) -> String {
    format!("machine-{id}:{port}")
}
