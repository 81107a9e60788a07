//! Transfers of snapshots, each on a connection of its own.
//!
//! The sender dials with [`Role::Snapshot`](crate::messages::Role::Snapshot) in its Hello, the first frame of the
//! handshake. Peer admission checks this connection like any other. The connection carries only the snapshot. Then
//! these frames of [`crate::transport::snapshots::frames`] follow:
//!
//! | from | frame | what it means |
//! |---|---|---|
//! | sender | SnapshotBegin | the snapshot's Raft message; its `data` field is the file's [`SnapshotName`] |
//! | receiver | SnapshotOffset | how much of that file the receiver has: all, a part from an earlier connection, or nothing |
//! | sender | SnapshotData | the pieces of the file from that offset on, in order |
//! | receiver | SnapshotOffset | after each piece: how much the receiver has now |
//! | receiver | SnapshotWait | repeated while the receiver's disk is busy, or another transfer uses the file |
//! | receiver | SnapshotDone | the file is complete, checked and durable, and passed to the receiver's driver |
//! | receiver | Refuse | instead of any of these: why the receiver ends the transfer |
//!
//! If the sender cannot dial the receiver, it asks the receiver to dial instead, over an existing connection
//! ([`DIAL_REQUEST`]). On such a *reverse* connection the receiver first sends SnapshotWait. Then the sender begins as
//! above.
//!
//! The file's name contains its length, so no frame marks its end. After a broken connection, the next one continues
//! from the offset that the receiver reports. A refusal ends the transfer, unless its reason is damage
//! ([`RefusalCode::Malformed`]).
//!
//! Files are read and written on tokio's blocking threads, never on the driver's. Each side holds one piece of a file
//! at a time. The socket provides backpressure, and all transfers of the sender share one [`RateLimiter`].

pub mod frames;
mod rate;
pub(super) mod receiver;
pub(super) mod sender;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use raft::eraftpb::Message;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use self::rate::RateLimiter;
use super::options::NetworkOptions;
use super::peer::peers::Peers;
use crate::app_channel::Progress;
use crate::engine::{GroupId, NodeId};
use crate::messages::{NetworkEvent, Refusal, RefusalCode};
use crate::storage::snapshot::{SnapshotFile, SnapshotName, SnapshotStore};
#[cfg(doc)]
use crate::transport::snapshots::frames::DIAL_REQUEST;
use crate::transport::snapshots::frames::{PIECE_BYTES_MAX, SnapshotAnnouncement};
use crate::transport::tls::stream::MaybeTlsStream;

/// The rate limit allows at least this many pieces per second: with a low limit the pieces are smaller, so that the
/// receiver's silence timeout does not expire between two of them.
const PIECES_PER_S_MIN: u64 = 16;

/// How many snapshots are sent to one peer at a time, not counting that of the main log. A receiver accepts a few
/// connections from each peer, and closes the oldest if there are more ([`NetworkOptions::inbound_per_peer_max`]).
const TRANSFERS_PER_PEER: usize = 2;

/// A connection for a snapshot, with its protocol version.
pub(super) type VersionedStream = (u8, MaybeTlsStream);

/// The transfers of one node.
pub(super) struct SnapshotTransfers {
    pub store: Arc<dyn SnapshotStore>,
    /// The maximum number of a file's bytes in one frame.
    pub piece_bytes: usize,
    /// The bytes of files that all transfers to this node have stored.
    pub received_bytes: Cell<u64>,
    rate: RefCell<RateLimiter>,
    /// The last number given to a connection or transfer. Numbers are unique in this node.
    last_number: Cell<u64>,
    outgoing: RefCell<BTreeMap<(NodeId, GroupId), Outgoing>>,
    /// Oldest first.
    incoming: RefCell<Vec<Incoming>>,
    /// Peers that this node is dialling for a reverse connection.
    reverse_dials: RefCell<BTreeSet<NodeId>>,
    /// For each receiver, how many more transfers to it may begin.
    permits: RefCell<BTreeMap<NodeId, Arc<Semaphore>>>,
    /// A lock for each group. A transfer to this node holds it while its file is open.
    file_locks: RefCell<BTreeMap<GroupId, Arc<Mutex<()>>>>,
}

struct Outgoing {
    number: u64,
    name: SnapshotName,
    message: watch::Sender<Message>,
    /// Bytes of the file that the receiver has.
    acknowledged: Rc<Cell<u64>>,
    /// Passes reverse connections to the sending task.
    reverse_streams: mpsc::Sender<VersionedStream>,
    /// Whether the sending task waits for a connection.
    is_connecting: Rc<Cell<bool>>,
    task: Option<AbortHandle>,
}

struct Incoming {
    number: u64,
    from: NodeId,
    /// The snapshot's group, and the term in which its sender leads; `None` before SnapshotBegin.
    group_and_term: Option<(GroupId, u64)>,
    progress: Option<Progress>,
    task: AbortHandle,
}

impl SnapshotTransfers {
    pub fn new(store: Arc<dyn SnapshotStore>, options: &NetworkOptions) -> Self {
        let piece_bytes_at_rate =
            usize::try_from(options.snapshot_bytes_per_s / PIECES_PER_S_MIN).unwrap_or(usize::MAX);
        Self {
            store,
            piece_bytes: options.snapshot_piece_bytes.min(piece_bytes_at_rate).clamp(1, PIECE_BYTES_MAX),
            rate: RefCell::new(RateLimiter::new(options.snapshot_bytes_per_s)),
            received_bytes: Cell::new(0),
            last_number: Cell::new(0),
            outgoing: RefCell::default(),
            incoming: RefCell::default(),
            reverse_dials: RefCell::default(),
            permits: RefCell::default(),
            file_locks: RefCell::default(),
        }
    }

    /// Waits until another transfer to `to` may begin. The transfer counts until the returned permit is dropped.
    pub async fn acquire_permit(&self, to: NodeId) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(TRANSFERS_PER_PEER));
        let permits = Arc::clone(self.permits.borrow_mut().entry(to).or_insert_with(new));
        permits.acquire_owned().await.ok()
    }

    /// Waits until the rate allows `bytes` more.
    pub async fn throttle(&self, bytes: usize) {
        let now = Instant::now();
        let send_at = self.rate.borrow_mut().reserve(bytes, now);
        if send_at > now {
            sleep_until(send_at).await;
        }
    }

    /// Starts a transfer, as [`Network::send_snapshot`](super::Network::send_snapshot) describes.
    pub fn send(&self, peers: &Rc<Peers>, to: NodeId, group: GroupId, message: &Message, file: Arc<dyn SnapshotFile>) {
        if peers.tasks.are_stopped() {
            return;
        }
        let name = *file.name();
        if let Some(current) = self.outgoing.borrow().get(&(to, group)).filter(|current| current.name == name) {
            current.message.send_if_modified(|current| {
                let has_changed = *current != *message;
                current.clone_from(message);
                has_changed
            });
            return;
        }
        self.cancel(peers, to, group, &format!("the snapshot of index {} takes its place", name.index));
        let number = self.next_number();
        let (sender, messages) = watch::channel(message.clone());
        let acknowledged = Rc::<Cell<u64>>::default();
        let is_connecting = Rc::<Cell<bool>>::default();
        let (reverse_streams, reverse_receiver) = mpsc::channel(1);
        let outgoing = Outgoing {
            number,
            name,
            message: sender,
            acknowledged: Rc::clone(&acknowledged),
            reverse_streams,
            is_connecting: Rc::clone(&is_connecting),
            task: None,
        };
        self.outgoing.borrow_mut().insert((to, group), outgoing);
        match SnapshotAnnouncement::new(group, message.clone()) {
            _ if peers.is_closing() => {
                self.report_outcome(peers, to, group, number, Err("this node is closing".into()))
            }
            Ok(announced) if announced.name == name => {
                let task = sender::run(
                    Rc::clone(peers),
                    number,
                    to,
                    messages,
                    file,
                    (acknowledged, is_connecting),
                    reverse_receiver,
                );
                if let Some(outgoing) = self.outgoing.borrow_mut().get_mut(&(to, group)) {
                    outgoing.task = peers.tasks.spawn(task);
                }
            }
            Ok(_) => self.report_outcome(peers, to, group, number, Err("its message names another file".into())),
            Err(problem) => self.report_outcome(peers, to, group, number, Err(problem)),
        }
    }

    /// Reports the outcome of a transfer, unless another one has replaced it.
    pub fn report_outcome(&self, peers: &Peers, to: NodeId, group: GroupId, number: u64, outcome: Result<(), String>) {
        let mut outgoing = self.outgoing.borrow_mut();
        let SnapshotName { index, bytes, .. } = match outgoing.get(&(to, group)) {
            Some(current) if current.number == number => current.name,
            _ => return,
        };
        outgoing.remove(&(to, group));
        match &outcome {
            Ok(()) => {
                tracing::info!(
                    node = peers.me,
                    peer = to,
                    group,
                    index,
                    bytes,
                    "sent the snapshot of index {index} to node {to}"
                );
            }
            Err(reason) if peers.may_log((to, group, "snapshot", reason)) => {
                tracing::warn!(
                    node = peers.me,
                    peer = to,
                    group,
                    index,
                    "could not send the snapshot of index {index} to node {to}: {reason}"
                );
            }
            Err(_) => {}
        }
        peers.events.push(NetworkEvent::SnapshotSent { to, group, index, outcome }, 0);
    }

    /// Cancels the transfer to `to`, if there is one.
    fn cancel(&self, peers: &Peers, to: NodeId, group: GroupId, reason: &str) {
        let Some(outgoing) = self.outgoing.borrow_mut().remove(&(to, group)) else { return };
        if let Some(task) = outgoing.task {
            task.abort();
        }
        let index = outgoing.name.index;
        tracing::debug!(node = peers.me, peer = to, group, index, reason, "the transfer of a snapshot was cancelled");
        peers.events.push(NetworkEvent::SnapshotSent { to, group, index, outcome: Err(reason.to_owned()) }, 0);
    }

    /// Passes a reverse connection of `from` to a sending task that waits for one. Returns the stream if no task waits.
    pub fn take_reverse_connection(&self, from: NodeId, stream: VersionedStream) -> Option<MaybeTlsStream> {
        let outgoing = self.outgoing.borrow();
        let waiting = outgoing.iter().find(|((to, _), current)| *to == from && current.is_connecting.get());
        let Some((_, current)) = waiting else { return Some(stream.1) };
        current.reverse_streams.try_send(stream).err().map(|error| error.into_inner().1)
    }

    /// Whether this node should dial `peer` for a reverse connection: `false` if it is already doing so.
    pub fn begin_reverse_dial(&self, peer: NodeId) -> bool {
        self.reverse_dials.borrow_mut().insert(peer)
    }

    /// Records that this node has stopped dialling `peer` for a reverse connection.
    pub fn end_reverse_dial(&self, peer: NodeId) {
        self.reverse_dials.borrow_mut().remove(&peer);
    }

    /// Adds a connection on which `from` wants to send a snapshot. If there are too many, the oldest is closed.
    pub fn admit(&self, from: NodeId, number: u64, task: AbortHandle, per_peer_max: usize) {
        let mut incoming = self.incoming.borrow_mut();
        while incoming.iter().filter(|other| other.from == from).count() >= per_peer_max.max(1) {
            let Some(oldest) = incoming.iter().position(|other| other.from == from) else { break };
            incoming.remove(oldest).task.abort();
        }
        incoming.push(Incoming { number, from, group_and_term: None, progress: None, task });
    }

    /// Starts to receive a snapshot of `group` from the leader of `term` on this connection. This ends other transfers
    /// of the group from the same peer, because their connections may be dead, and those from leaders of earlier terms.
    /// Returns a lock to take before the file is opened: an ended transfer may still be writing its last piece.
    pub fn begin(&self, number: u64, from: NodeId, group: GroupId, term: u64) -> Result<Arc<Mutex<()>>, Refusal> {
        let mut incoming = self.incoming.borrow_mut();
        let of_group = |other: &Incoming| other.group_and_term.filter(|(of, _)| *of == group).map(|(_, term)| term);
        if let Some((other, other_term)) = incoming.iter().find_map(|other| Some((other, of_group(other)?)))
            && other.from != from
            && other_term >= term
        {
            let reason =
                format!("node {}, which leads in term {other_term}, is already sending a snapshot", other.from);
            return Err(Refusal::new(RefusalCode::Snapshot, reason));
        }
        abort(&mut incoming, |other| of_group(other).is_some());
        if let Some(this) = incoming.iter_mut().find(|other| other.number == number) {
            this.group_and_term = Some((group, term));
        }
        Ok(Arc::clone(self.file_locks.borrow_mut().entry(group).or_default()))
    }

    /// Records that a connection no longer receives a snapshot. It may still send a refusal.
    pub fn stop_receiving(&self, number: u64) {
        if let Some(this) = self.incoming.borrow_mut().iter_mut().find(|other| other.number == number) {
            this.group_and_term = None;
        }
    }

    pub fn record_progress(&self, number: u64, progress: Progress) {
        if let Some(incoming) = self.incoming.borrow_mut().iter_mut().find(|other| other.number == number) {
            let before = incoming.progress.replace(progress).unwrap_or(progress);
            self.received_bytes.set(self.received_bytes.get() + progress.done_bytes.saturating_sub(before.done_bytes));
        }
    }

    pub fn sending(&self, to: NodeId) -> Option<Progress> {
        let outgoing = self.outgoing.borrow();
        let (_, Outgoing { name, acknowledged, .. }) = outgoing.iter().find(|((peer, _), _)| *peer == to)?;
        Some(Progress { index: name.index, done_bytes: acknowledged.get(), total_bytes: name.bytes })
    }

    pub fn receiving(&self, from: NodeId) -> Option<Progress> {
        self.incoming.borrow().iter().rev().filter(|other| other.from == from).find_map(|other| other.progress)
    }

    pub fn remove_incoming(&self, number: u64) {
        self.incoming.borrow_mut().retain(|other| other.number != number);
    }

    /// Cancels all transfers from and to `peer`.
    pub fn cancel_peer(&self, peers: &Peers, peer: NodeId, reason: &str) {
        self.cancel_matching(peers, |other| other == peer, reason);
    }

    /// Cancels all transfers, because this node closes.
    pub fn cancel_all(&self, peers: &Peers) {
        self.cancel_matching(peers, |_| true, "this node is closing");
    }

    pub fn next_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    fn cancel_matching(&self, peers: &Peers, is_affected: impl Fn(NodeId) -> bool, reason: &str) {
        let outgoing: Vec<_> = self.outgoing.borrow().keys().copied().filter(|(to, _)| is_affected(*to)).collect();
        for (to, group) in outgoing {
            self.cancel(peers, to, group, reason);
        }
        abort(&mut self.incoming.borrow_mut(), |other| is_affected(other.from));
    }
}

/// Ends the transfers to this node that `should_abort` selects.
fn abort(incoming: &mut Vec<Incoming>, should_abort: impl Fn(&Incoming) -> bool) {
    incoming.iter().filter(|other| should_abort(other)).for_each(|other| other.task.abort());
    incoming.retain(|other| !should_abort(other));
}
