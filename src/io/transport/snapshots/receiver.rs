//! Receives snapshots. The driver gets a snapshot only once its whole file is durable.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use raft::eraftpb::Message;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::engine::{GroupId, NodeId};
use crate::messages::NetworkEvent;
use crate::messages::handshake::{Refusal, RefusalCode, Role, decode_refusal};
use crate::messages::wire::{FrameKind, HEADER_LEN, Header, WireError, size_of_message};
use crate::storage::StorageError;
use crate::storage::snapshot::{SnapshotFile, SnapshotName, SnapshotReceiver};
use crate::transport::common::sockets::configure;
use crate::transport::framing::frames::{FrameError, read_frame};
use crate::transport::handshake::io::{Handshake, send_refusal};
use crate::transport::peer::dialer;
use crate::transport::peer::peers::Peers;
use crate::transport::snapshots::Progress;
use crate::transport::snapshots::frames::{
    BEGIN_BYTES_MAX, PIECE_BYTES_MAX, PIECE_HEADER_LEN, SnapshotAnnouncement, decode_begin, decode_data, encode_done,
    encode_offset, encode_wait,
};
use crate::transport::tls::stream::{MaybeTlsStream, send};

/// Dials `sender`, which has a snapshot for this node and might be unable to dial this node.
pub(in crate::transport) fn dial_sender(peers: &Rc<Peers>, sender: NodeId) {
    if peers.is_closing() || !peers.services.snapshots.begin_reverse_dial(sender) {
        return;
    }
    let task_peers = Rc::clone(peers);
    peers.tasks.spawn(async move {
        let reached = dialer::connect_to_peer(&task_peers, sender, Role::Snapshot).await;
        task_peers.services.snapshots.end_reverse_dial(sender);
        match reached {
            Ok((_, handshake, stream)) => receive(&task_peers, handshake, stream, true),
            Err(failures) => {
                let node = task_peers.me;
                let peer = sender;
                if task_peers.may_log((peer, "snapshot call", failures.to_string())) {
                    tracing::info!(
                        node,
                        peer,
                        "node {peer} has a snapshot for this node, but cannot be dialled: {failures}"
                    );
                }
            }
        }
    });
}

/// Handles a connection that a peer has dialled to send a snapshot.
pub(in crate::transport) fn admit(peers: &Rc<Peers>, handshake: Handshake, stream: MaybeTlsStream) {
    receive(peers, handshake, stream, false);
}

fn receive(peers: &Rc<Peers>, handshake: Handshake, stream: MaybeTlsStream, is_reverse: bool) {
    if peers.is_closing() || configure(stream.socket(), peers.options.silence_timeout).is_err() {
        return;
    }
    let number = peers.services.snapshots.next_number();
    let from = handshake.hello.from;
    let shared_peers = Rc::clone(peers);
    let version = handshake.version;
    let body = Vec::new();
    let receiver = Receiver { peers: shared_peers, number, from, version, is_reverse, stream, body };
    // The new task cannot run until the current task yields. So `admit` registers it before it can end and remove its
    // registration.
    if let Some(task) = peers.tasks.spawn(receiver.run()) {
        peers.services.snapshots.admit(from, number, task, peers.options.inbound_per_peer_max);
    }
}

/// Why the transfer has ended on this connection.
enum TransferEnd {
    /// The connection broke, or the sender is silent.
    Broken(String),
    /// This node refuses the transfer, and sends the reason.
    Refused(Refusal),
}

impl From<Refusal> for TransferEnd {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<WireError> for TransferEnd {
    fn from(error: WireError) -> Self {
        Refusal::new(RefusalCode::Malformed, error.to_string()).into()
    }
}

impl From<StorageError> for TransferEnd {
    fn from(error: StorageError) -> Self {
        Refusal::new(RefusalCode::Snapshot, error.to_string()).into()
    }
}

/// A file that is being received, and its lock. If the transfer is cancelled while a piece is being written, both are
/// released after that write.
struct OpenFile {
    receiver: Box<dyn SnapshotReceiver>,
    _lock: OwnedMutexGuard<()>,
}

/// The purpose of the connection, from its first frame.
enum Purpose {
    /// The peer sends a snapshot of this group.
    Begin(GroupId),
    /// A reverse connection: the peer has dialled to receive a snapshot, not to send one.
    Reverse,
}

struct Receiver {
    peers: Rc<Peers>,
    number: u64,
    from: NodeId,
    version: u8,
    /// Whether this node, the receiver, has dialled the connection. Usually the sender dials.
    is_reverse: bool,
    stream: MaybeTlsStream,
    /// The body of the last frame.
    body: Vec<u8>,
}

impl Receiver {
    async fn run(mut self) {
        let node = self.peers.me;
        let peer = self.from;
        let ended = match self.read_purpose().await {
            Ok(Purpose::Begin(group)) => self.receive(group).await,
            Ok(Purpose::Reverse) => return self.hand_over().await,
            Err(TransferEnd::Broken(reason)) if self.is_reverse => {
                tracing::debug!(
                    node,
                    peer,
                    "dialled node {peer} for its snapshot, but it ended the connection: {reason}"
                );
                return self.peers.services.snapshots.remove_incoming(self.number);
            }
            Err(end) => Err(end),
        };
        self.peers.services.snapshots.stop_receiving(self.number);
        match ended {
            Ok(()) => {}
            Err(TransferEnd::Broken(reason)) => {
                if self.peers.may_log((peer, "snapshot broke", &reason)) {
                    tracing::info!(node, peer, "the snapshot transfer from node {peer} was interrupted: {reason}");
                }
            }
            Err(TransferEnd::Refused(refusal)) => {
                if self.peers.may_log((peer, "snapshot refused", &refusal.reason)) {
                    tracing::warn!(node, peer, "refused a snapshot from node {peer}: {refusal}");
                }
                send_refusal(&mut self.stream, &refusal).await;
            }
        }
        self.peers.services.snapshots.remove_incoming(self.number);
    }

    async fn read_purpose(&mut self) -> Result<Purpose, TransferEnd> {
        if self.is_reverse {
            self.write(&encode_wait(0)).await?;
        }
        let header = self.next_frame(BEGIN_BYTES_MAX).await?;
        match header.kind {
            FrameKind::SnapshotBegin => Ok(Purpose::Begin(header.group)),
            FrameKind::SnapshotWait if !self.is_reverse => Ok(Purpose::Reverse),
            FrameKind::Refuse if self.is_reverse => Err(TransferEnd::Broken(decode_refusal(&self.body)?.reason)),
            other => Err(WireError::Unexpected(other).into()),
        }
    }

    /// Passes a reverse connection to the task that sends a snapshot to the peer.
    async fn hand_over(self) {
        let Self { peers, number, from, version, stream, .. } = self;
        if let Some(mut stream) = peers.services.snapshots.take_reverse_connection(from, (version, stream)) {
            let reason = format!("node {} has no snapshot for node {from} any more", peers.me);
            send_refusal(&mut stream, &Refusal::new(RefusalCode::Snapshot, reason)).await;
        }
        peers.services.snapshots.remove_incoming(number);
    }

    async fn receive(&mut self, group: GroupId) -> Result<(), TransferEnd> {
        let SnapshotAnnouncement { message, name } = decode_begin(group, &self.body)?;
        self.check(&message, &name)?;
        let lock = self.peers.services.snapshots.begin(self.number, self.from, group, message.term)?;
        let lock = self.with_keepalive(group, lock.lock_owned()).await?;
        let store = Arc::clone(&self.peers.services.snapshots.store);
        // If an earlier transfer has received the whole file, this checks it and makes it durable (rule D1).
        let open =
            self.run_blocking(group, move || store.receive(&name).map(|receiver| OpenFile { receiver, _lock: lock }));
        let open = open.await??;
        let file = self.receive_file(&name, open).await?;
        let weight = size_of_message(&message).weight;
        let peers = Rc::clone(&self.peers);
        self.with_keepalive(group, peers.events.wait_for_capacity(peers.options.unread_bytes_max)).await?;
        let node = self.peers.me;
        let peer = self.from;
        let index = name.index;
        let bytes = name.bytes;
        tracing::info!(node, peer, group, index, bytes, "received the snapshot of index {index} from node {peer}");
        self.peers
            .events
            .push(NetworkEvent::SnapshotReceived { from: self.from, group, message: Box::new(message), file }, weight);
        self.write(&encode_done(group)).await
    }

    /// Checks that the snapshot is from the peer, for this node, and needed.
    fn check(&self, message: &Message, name: &SnapshotName) -> Result<(), Refusal> {
        let from = self.from;
        let me = self.peers.me;
        if (message.from, message.to) != (from, me) {
            let reason = format!(
                "its message is from node {} to node {}, its connection from node {from} to node {me}",
                message.from, message.to
            );
            return Err(Refusal::new(RefusalCode::WrongNode, reason));
        }
        self.peers.peer_admission.admit_snapshot(from, name)
    }

    async fn receive_file(
        &mut self,
        name: &SnapshotName,
        mut open: OpenFile,
    ) -> Result<Arc<dyn SnapshotFile>, TransferEnd> {
        let group = name.group;
        let bytes = name.bytes;
        loop {
            let offset = open.receiver.offset();
            let progress = Progress { index: name.index, done_bytes: offset, total_bytes: bytes };
            self.peers.services.snapshots.record_progress(self.number, progress);
            self.write(&encode_offset(group, offset)).await?;
            if offset >= bytes {
                break;
            }
            self.expect_frame(FrameKind::SnapshotData, group, PIECE_HEADER_LEN + PIECE_BYTES_MAX).await?;
            let body = std::mem::take(&mut self.body);
            let written = self.run_blocking(group, move || {
                let written = write_piece(&mut *open.receiver, bytes, &body);
                (open, body, written)
            });
            let written = written.await?;
            (open, self.body) = (written.0, written.1);
            written.2?;
        }
        let finished = self.run_blocking(group, move || {
            let OpenFile { receiver, _lock } = open;
            receiver.finish()
        });
        Ok(finished.await??)
    }

    async fn expect_frame(
        &mut self,
        kind: FrameKind,
        group: GroupId,
        body_bytes_max: usize,
    ) -> Result<(), TransferEnd> {
        let header = self.next_frame(body_bytes_max).await?;
        match (header.kind, header.group) == (kind, group) {
            true => Ok(()),
            false => Err(WireError::Unexpected(header.kind).into()),
        }
    }

    /// Reads a whole frame within the silence timeout.
    async fn next_frame(&mut self, body_bytes_max: usize) -> Result<Header, TransferEnd> {
        let silence_timeout = self.peers.options.silence_timeout;
        let header =
            timeout(silence_timeout, read_frame(&mut self.stream, self.version, body_bytes_max, &mut self.body)).await;
        let header = match header {
            Ok(Ok(header)) => header,
            Ok(Err(FrameError::Wire(error))) => return Err(error.into()),
            Ok(Err(error)) => return Err(TransferEnd::Broken(error.to_string())),
            Err(_) => {
                return Err(TransferEnd::Broken(format!("no complete frame was received for {silence_timeout:?}")));
            }
        };
        self.peers.traffic(self.from).record_received(HEADER_LEN + header.body_len);
        Ok(header)
    }

    async fn write(&mut self, frame: &[u8]) -> Result<(), TransferEnd> {
        let silence_timeout = self.peers.options.silence_timeout;
        let written = timeout(silence_timeout, send(&mut self.stream, frame)).await;
        match written {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(TransferEnd::Broken(format!("writing to it failed: {error}"))),
            Err(_) => Err(TransferEnd::Broken(format!("it did not read answers for {silence_timeout:?}"))),
        }
    }

    /// Runs blocking `work` on another thread.
    async fn run_blocking<T: Send + 'static>(
        &mut self,
        group: GroupId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TransferEnd> {
        let peers = Rc::clone(&self.peers);
        let done = self.with_keepalive(group, peers.tasks.blocking(work)).await?;
        done.ok_or_else(|| Refusal::new(RefusalCode::Snapshot, "the receiver is closing").into())
    }

    /// Waits for `work`, and sends SnapshotWait frames meanwhile, so that the sender does not time out.
    async fn with_keepalive<T>(&mut self, group: GroupId, work: impl Future<Output = T>) -> Result<T, TransferEnd> {
        let mut work = pin!(work);
        loop {
            match timeout(self.peers.options.silence_timeout / 4, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) => self.write(&encode_wait(group)).await?,
            }
        }
    }
}

fn write_piece(receiver: &mut dyn SnapshotReceiver, file_bytes: u64, body: &[u8]) -> Result<(), TransferEnd> {
    let damaged = |problem: String| WireError::Body { kind: FrameKind::SnapshotData, problem };
    let (offset, piece) = decode_data(body)?;
    let expected = receiver.offset();
    if offset != expected {
        return Err(damaged(format!("it is for offset {offset} instead of {expected}")).into());
    }
    if piece.len() as u64 > file_bytes.saturating_sub(offset) {
        return Err(damaged(format!("it goes beyond the {file_bytes} bytes of the file")).into());
    }
    Ok(receiver.write(piece)?)
}
