//! Receives snapshots. The driver gets a snapshot only once its whole file is durable.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use raft::eraftpb::Message;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::engine::{GroupId, NodeId};
use crate::storage::snapshot::{SnapshotFile, SnapshotName, SnapshotReceiver};
use crate::storage::StorageError;
use crate::transport::common::sockets::configure;
use crate::transport::events::NetworkEvent;
use crate::transport::handshake::io::{send_refusal, Handshake};
use crate::transport::handshake::{decode_refusal, Refusal, RefusalCode, Role};
use crate::transport::peer::dialer;
use crate::transport::peer::peers::Peers;
use crate::transport::snapshots::frames::{
    decode_begin, decode_data, encode_done, encode_offset, encode_wait, Announced, BEGIN_BYTES_MAX, PIECE_BYTES_MAX,
    PIECE_FRONT_LEN,
};
use crate::transport::snapshots::Progress;
use crate::transport::tls::stream::{send, MaybeTlsStream};
use crate::transport::wire::frames::{read_frame, FrameError};
use crate::transport::wire::{size_of_message, FrameKind, Header, WireError, HEADER_LEN};

/// Dials `sender`, which has a snapshot for this node and may not be able to dial it.
pub(in crate::transport) fn dial_sender(peers: &Rc<Peers>, sender: NodeId) {
    if peers.is_closing() || !peers.services.snapshots.begin_reverse_dial(sender) {
        return;
    }
    let here = Rc::clone(peers);
    peers.tasks.spawn(async move {
        let reached = dialer::reach(&here, sender, Role::Snapshot).await;
        here.services.snapshots.end_reverse_dial(sender);
        match reached {
            Ok((_, handshake, stream)) => receive(&here, handshake, stream, true),
            Err(failures) => {
                let (node, peer) = (here.me, sender);
                if here.may_log((peer, "snapshot call", failures.to_string())) {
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
    let (number, from) = (peers.services.snapshots.next_number(), handshake.hello.from);
    let (shared_peers, version, body) = (Rc::clone(peers), handshake.version, Vec::new());
    let receiver = Receiver { peers: shared_peers, number, from, version, is_reverse, stream, body };
    // The new task does not run before this one yields, so it is in the list before it ends.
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
struct Open {
    receiver: Box<dyn SnapshotReceiver>,
    _lock: OwnedMutexGuard<()>,
}

/// The purpose of the connection, from its first frame.
enum Opening {
    /// The peer sends a snapshot of this group.
    Begin(GroupId),
    /// The peer has dialled to receive a snapshot.
    Reverse,
}

struct Receiver {
    peers: Rc<Peers>,
    number: u64,
    from: NodeId,
    version: u8,
    /// Whether this is a reverse connection, which this node has dialled.
    is_reverse: bool,
    stream: MaybeTlsStream,
    /// The body of the last frame.
    body: Vec<u8>,
}

impl Receiver {
    async fn run(mut self) {
        let (node, peer) = (self.peers.me, self.from);
        let ended = match self.open().await {
            Ok(Opening::Begin(group)) => self.receive(group).await,
            Ok(Opening::Reverse) => return self.hand_over().await,
            Err(TransferEnd::Broken(reason)) if self.is_reverse => {
                tracing::debug!(
                    node,
                    peer,
                    "dialled node {peer} for its snapshot, but it ended the connection: {reason}"
                );
                return self.peers.services.snapshots.left(self.number);
            }
            Err(end) => Err(end),
        };
        self.peers.services.snapshots.stop_receiving(self.number);
        match ended {
            Ok(()) => {}
            Err(TransferEnd::Broken(reason)) => {
                if self.peers.may_log((peer, "snapshot broke", &reason)) {
                    tracing::info!(node, peer, "a snapshot that node {peer} sends broke off: {reason}");
                }
            }
            Err(TransferEnd::Refused(refusal)) => {
                if self.peers.may_log((peer, "snapshot refused", &refusal.reason)) {
                    tracing::warn!(node, peer, "refused a snapshot that node {peer} sends: {refusal}");
                }
                send_refusal(&mut self.stream, &refusal).await;
            }
        }
        self.peers.services.snapshots.left(self.number);
    }

    async fn open(&mut self) -> Result<Opening, TransferEnd> {
        if self.is_reverse {
            self.write(&encode_wait(0)).await?;
        }
        let header = self.next(BEGIN_BYTES_MAX).await?;
        match header.kind {
            FrameKind::SnapshotBegin => Ok(Opening::Begin(header.group)),
            FrameKind::SnapshotWait if !self.is_reverse => Ok(Opening::Reverse),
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
        peers.services.snapshots.left(number);
    }

    async fn receive(&mut self, group: GroupId) -> Result<(), TransferEnd> {
        let Announced { message, name } = decode_begin(group, &self.body)?;
        self.check(&message, &name)?;
        let lock = self.peers.services.snapshots.begin(self.number, self.from, group, message.term)?;
        let lock = self.while_waiting(group, lock.lock_owned()).await?;
        let store = Arc::clone(&self.peers.services.snapshots.store);
        // If an earlier transfer has received the whole file, this checks it and makes it durable (rule D1).
        let open = self.on_disk(group, move || store.receive(&name).map(|receiver| Open { receiver, _lock: lock }));
        let open = open.await??;
        let file = self.receive_file(&name, open).await?;
        let weight = size_of_message(&message).weight;
        let room = Rc::clone(&self.peers);
        self.while_waiting(group, room.events.room(room.options.unread_bytes_max)).await?;
        let (node, peer, index, bytes) = (self.peers.me, self.from, name.index, name.bytes);
        tracing::info!(node, peer, group, index, bytes, "received the snapshot of index {index} from node {peer}");
        self.peers
            .events
            .push(NetworkEvent::SnapshotReceived { from: self.from, group, message: Box::new(message), file }, weight);
        self.write(&encode_done(group)).await
    }

    /// Checks that the snapshot is from the peer, for this node, and needed.
    fn check(&self, message: &Message, name: &SnapshotName) -> Result<(), Refusal> {
        let (from, me) = (self.from, self.peers.me);
        if (message.from, message.to) != (from, me) {
            let reason = format!(
                "its message is from node {} to node {}, its connection from node {from} to node {me}",
                message.from, message.to
            );
            return Err(Refusal::new(RefusalCode::WrongNode, reason));
        }
        self.peers.gate.admit_snapshot(from, name)
    }

    async fn receive_file(
        &mut self,
        name: &SnapshotName,
        mut open: Open,
    ) -> Result<Arc<dyn SnapshotFile>, TransferEnd> {
        let (group, bytes) = (name.group, name.bytes);
        loop {
            let offset = open.receiver.offset();
            let progress = Progress { index: name.index, done_bytes: offset, total_bytes: bytes };
            self.peers.services.snapshots.progressed(self.number, progress);
            self.write(&encode_offset(group, offset)).await?;
            if offset >= bytes {
                break;
            }
            self.read(FrameKind::SnapshotData, group, PIECE_FRONT_LEN + PIECE_BYTES_MAX).await?;
            let body = std::mem::take(&mut self.body);
            let taken = self.on_disk(group, move || {
                let taken = take_piece(&mut *open.receiver, bytes, &body);
                (open, body, taken)
            });
            let taken = taken.await?;
            (open, self.body) = (taken.0, taken.1);
            taken.2?;
        }
        let finished = self.on_disk(group, move || {
            let Open { receiver, _lock } = open;
            receiver.finish()
        });
        Ok(finished.await??)
    }

    async fn read(&mut self, kind: FrameKind, group: GroupId, body_bytes_max: usize) -> Result<(), TransferEnd> {
        let header = self.next(body_bytes_max).await?;
        match (header.kind, header.group) == (kind, group) {
            true => Ok(()),
            false => Err(WireError::Unexpected(header.kind).into()),
        }
    }

    /// Reads a whole frame within the silence timeout.
    async fn next(&mut self, body_bytes_max: usize) -> Result<Header, TransferEnd> {
        let silence = self.peers.options.silence_timeout;
        let header = timeout(silence, read_frame(&mut self.stream, self.version, body_bytes_max, &mut self.body)).await;
        let header = match header {
            Ok(Ok(header)) => header,
            Ok(Err(FrameError::Wire(error))) => return Err(error.into()),
            Ok(Err(error)) => return Err(TransferEnd::Broken(error.to_string())),
            Err(_) => return Err(TransferEnd::Broken(format!("no whole frame came for {silence:?}"))),
        };
        self.peers.traffic(self.from).receive(HEADER_LEN + header.body_len);
        Ok(header)
    }

    async fn write(&mut self, frame: &[u8]) -> Result<(), TransferEnd> {
        let silence = self.peers.options.silence_timeout;
        let written = timeout(silence, send(&mut self.stream, frame)).await;
        match written {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(TransferEnd::Broken(format!("writing to it failed: {error}"))),
            Err(_) => Err(TransferEnd::Broken(format!("it did not read answers for {silence:?}"))),
        }
    }

    /// Runs blocking `work` on another thread.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        group: GroupId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TransferEnd> {
        let peers = Rc::clone(&self.peers);
        let done = self.while_waiting(group, peers.tasks.blocking(work)).await?;
        done.ok_or_else(|| Refusal::new(RefusalCode::Snapshot, "storing it failed unexpectedly").into())
    }

    /// Waits for `work`, and sends SnapshotWait frames meanwhile.
    async fn while_waiting<T>(&mut self, group: GroupId, work: impl Future<Output = T>) -> Result<T, TransferEnd> {
        let mut work = pin!(work);
        loop {
            match timeout(self.peers.options.silence_timeout / 4, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) => self.write(&encode_wait(group)).await?,
            }
        }
    }
}

fn take_piece(receiver: &mut dyn SnapshotReceiver, file_bytes: u64, body: &[u8]) -> Result<(), TransferEnd> {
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
