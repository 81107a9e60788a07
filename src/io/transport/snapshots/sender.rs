//! Sends a snapshot. When a connection breaks, the next one continues from the receiver's offset. The sender gives up
//! after it has made no progress for too long.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use aioraft_core::spans;
use raft::eraftpb::Message;
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::backoff::Backoff;
use crate::engine::{GroupId, MAIN_LOG, NodeId};
use crate::messages::handshake::{RefusalCode, Role, decode_refusal};
use crate::messages::wire::{FrameKind, HANDSHAKE_BYTES_MAX, HEADER_LEN, WireError};
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::SnapshotFile;
use crate::system::nonces::jitter_seed;
use crate::transport::common::sockets::configure_for_files;
use crate::transport::framing::frames::read_frame;
use crate::transport::peer::dialer;
use crate::transport::peer::peers::Peers;
use crate::transport::peer::traffic::TrafficCounters;
use crate::transport::snapshots::VersionedStream;
use crate::transport::snapshots::frames::{PIECE_HEADER_LEN, decode_offset, encode_begin, encode_data};
use crate::transport::tls::stream::{MaybeTlsStream, send};

/// Sends one snapshot and reports the outcome. `reverse_streams` are connections that the receiver has dialled.
pub(in crate::transport) async fn run(
    peers: Rc<Peers>,
    number: u64,
    to: NodeId,
    messages: watch::Receiver<Message>,
    file: Arc<dyn SnapshotFile>,
    (acknowledged, is_connecting): (Rc<Cell<u64>>, Rc<Cell<bool>>),
    mut reverse_streams: mpsc::Receiver<VersionedStream>,
) {
    let group = file.name().group;
    let _permit = if group == MAIN_LOG { None } else { peers.services.snapshots.acquire_permit(to).await };
    let span = spans::send_snapshot(group, file.name().index, file.name().bytes, to);
    let sender = Sender {
        to,
        group,
        messages,
        file,
        acknowledged,
        is_connecting,
        traffic: peers.traffic(to),
        progressed_at: Cell::new(Instant::now()),
        last_error: RefCell::new("the peer has not answered".into()),
        last_dial_failed: Cell::new(false),
        peers,
    };
    let outcome = tokio::select! {
        biased;
        outcome = sender.send_with_retries(&mut reverse_streams) => outcome,
        reason = sender.progress_timeout() => Err(reason),
    };
    if outcome.is_ok() {
        spans::succeed(&span);
    }
    sender.peers.services.snapshots.report_outcome(&sender.peers, to, group, number, outcome);
}

/// Why a connection has not completed the transfer.
enum Failure {
    /// Another connection can continue.
    Retryable(String),
    /// The engine has a new Raft message for the same file: the transfer continues with it.
    NewMessage,
    /// Another connection would fail as well.
    Permanent(String),
    /// The receiver does not need or cannot store the snapshot, for example because its disk is full. An immediate
    /// retry would probably fail, too.
    NotStored(String),
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        Self::Retryable(error.to_string())
    }
}

/// The receiver's frames.
enum ReceiverAnswer {
    Offset(u64),
    Wait,
    Done,
}

struct Sender {
    peers: Rc<Peers>,
    to: NodeId,
    group: GroupId,
    messages: watch::Receiver<Message>,
    file: Arc<dyn SnapshotFile>,
    /// The highest offset that the receiver has reported.
    acknowledged: Rc<Cell<u64>>,
    /// Whether the sender waits for a connection.
    is_connecting: Rc<Cell<bool>>,
    traffic: Rc<TrafficCounters>,
    /// When `acknowledged` last grew, or the receiver last reported that it is busy (a `SnapshotWait` frame).
    progressed_at: Cell<Instant>,
    /// Why the last connection broke.
    last_error: RefCell<String>,
    /// Whether the last attempt to dial the receiver failed.
    last_dial_failed: Cell<bool>,
}

impl Sender {
    async fn send_with_retries(&self, reverse_streams: &mut mpsc::Receiver<VersionedStream>) -> Result<(), String> {
        let mut backoff = Backoff::new(self.peers.options.redial_min, self.peers.options.redial_max, jitter_seed());
        loop {
            let before = self.progressed_at.get();
            match self.attempt(reverse_streams).await {
                Ok(()) => return Ok(()),
                Err(Failure::Permanent(reason)) => return Err(reason),
                Err(Failure::NotStored(reason)) => {
                    // Backs off first, because the engine sends the snapshot again as soon as it knows the outcome.
                    sleep(self.peers.options.redial_max).await;
                    return Err(reason);
                }
                Err(Failure::NewMessage) => {}
                Err(Failure::Retryable(reason)) => {
                    let node = self.peers.me;
                    let peer = self.to;
                    let group = self.group;
                    if self.peers.may_log((peer, group, "snapshot broke", &reason)) {
                        tracing::info!(
                            node,
                            peer,
                            group,
                            "sending a snapshot to node {peer} was interrupted, still trying: {reason}"
                        );
                    }
                    self.last_error.replace(reason);
                    if self.progressed_at.get() > before {
                        backoff.reset();
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn progress_timeout(&self) -> String {
        let limit = self.peers.options.snapshot_progress_timeout;
        // If the deadline overflows `Instant`, there is no timeout.
        while let Some(end) = self.progressed_at.get().checked_add(limit) {
            if Instant::now() >= end {
                return format!("no progress for {limit:?}: {}", self.last_error.borrow());
            }
            sleep_until(end).await;
        }
        std::future::pending().await
    }

    /// Connects to the receiver. If this node may not be able to dial it, also asks the receiver to dial.
    async fn connect(&self, reverse_streams: &mut mpsc::Receiver<VersionedStream>) -> Result<VersionedStream, Failure> {
        let peers = &self.peers;
        let to = self.to;
        let may_fail = self.last_dial_failed.get() || peers.outbound_connection(to).is_none();
        let is_dial_requested = may_fail && !mutants::on(Mutant::NeverAskToDialBack) && peers.request_dial(to);
        if !is_dial_requested && peers.addresses(to).first().is_none() {
            return Err(Failure::Permanent(format!("no address of node {to} is known")));
        }
        let dial = async {
            let failures = match dialer::connect_to_peer(peers, to, Role::Snapshot).await {
                Ok((_, handshake, stream)) => return Ok((handshake.version, stream)),
                Err(failures) => failures,
            };
            self.last_dial_failed.set(true);
            if is_dial_requested && !failures.is_by_peer() {
                // The receiver may still be dialling this node.
                sleep(peers.options.handshake_timeout).await;
            }
            Err(match failures.is_refusal() {
                true => Failure::Permanent(failures.to_string()),
                false => Failure::Retryable(failures.to_string()),
            })
        };
        self.is_connecting.set(true);
        let connected = tokio::select! {
            biased;
            Some(stream) = reverse_streams.recv() => Ok(stream),
            dialled = dial => dialled,
        };
        self.is_connecting.set(false);
        connected
    }

    /// Sends the snapshot over one connection.
    async fn attempt(&self, reverse_streams: &mut mpsc::Receiver<VersionedStream>) -> Result<(), Failure> {
        let peers = &self.peers;
        let (version, stream) = self.connect(reverse_streams).await?;
        configure_for_files(stream.socket(), peers.options.silence_timeout)
            .map_err(|error| Failure::Retryable(error.to_string()))?;
        let mut messages = self.messages.clone();
        let begin = encode_begin(self.group, &messages.borrow_and_update());
        let begin = begin.map_err(|error| Failure::Permanent(error.to_string()))?;
        let (read, mut write) = split(stream);
        let mut answers = AnswerReader { sender: self, read, version, body: Vec::new() };
        let transfer = async {
            self.write(&mut write, &begin).await?;
            let offset = answers.first_offset().await?;
            tokio::select! {
                biased;
                ended = answers.until_done(offset) => ended,
                failure = self.send_pieces(&mut write, offset) => Err(failure),
            }
        };
        tokio::select! {
            biased;
            Ok(()) = messages.changed() => Err(Failure::NewMessage),
            ended = transfer => ended,
        }
    }

    /// Sends the file from `offset` on. Returns only on failure.
    async fn send_pieces(&self, write: &mut WriteHalf<MaybeTlsStream>, mut offset: u64) -> Failure {
        let bytes = self.file.name().bytes;
        let group = self.group;
        while offset < bytes {
            let length =
                usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(self.peers.services.snapshots.piece_bytes);
            let file = Arc::clone(&self.file);
            let piece = self.peers.tasks.blocking(move || {
                let piece = file.read_at(offset, length).map_err(|error| error.to_string())?;
                if piece.is_empty() {
                    return Err(format!("the file ends at {offset} bytes, but its name says {bytes}"));
                }
                encode_data(group, offset, &piece).map_err(|error| error.to_string())
            });
            let frame = match piece.await {
                Some(Ok(frame)) => frame,
                Some(Err(reason)) => return Failure::Permanent(reason),
                None => return Failure::Permanent("this node is closing".into()),
            };
            let length = frame.len().saturating_sub(HEADER_LEN + PIECE_HEADER_LEN);
            self.peers.services.snapshots.throttle(length).await;
            if let Err(failure) = self.write(write, &frame).await {
                return failure;
            }
            offset += length as u64;
        }
        std::future::pending().await
    }

    async fn write(&self, write: &mut WriteHalf<MaybeTlsStream>, frame: &[u8]) -> Result<(), Failure> {
        self.traffic.record_sent(frame.len());
        send(write, frame).await.map_err(|error| Failure::Retryable(format!("writing to it failed: {error}")))
    }

    fn acknowledge(&self, offset: u64) {
        if offset > self.acknowledged.get() {
            self.acknowledged.set(offset);
            self.progressed_at.set(Instant::now());
        }
    }
}

struct AnswerReader<'a> {
    sender: &'a Sender,
    read: ReadHalf<MaybeTlsStream>,
    version: u8,
    body: Vec<u8>,
}

impl AnswerReader<'_> {
    /// The receiver's first offset.
    async fn first_offset(&mut self) -> Result<u64, Failure> {
        loop {
            match self.next().await? {
                ReceiverAnswer::Offset(offset) => return Ok(offset),
                ReceiverAnswer::Wait => {}
                ReceiverAnswer::Done => return Err(WireError::Unexpected(FrameKind::SnapshotDone).into()),
            }
        }
    }

    /// Reads answers until the receiver has the whole file.
    async fn until_done(&mut self, mut last: u64) -> Result<(), Failure> {
        loop {
            match self.next().await? {
                ReceiverAnswer::Offset(offset) if offset >= last => last = offset,
                ReceiverAnswer::Offset(offset) => {
                    return Err(Failure::Retryable(format!("the receiver had {last} bytes and has {offset} now")));
                }
                ReceiverAnswer::Wait => {}
                ReceiverAnswer::Done => return Ok(()),
            }
        }
    }

    async fn next(&mut self) -> Result<ReceiverAnswer, Failure> {
        let Sender { peers, to, group, file, .. } = self.sender;
        let silence_timeout = peers.options.silence_timeout;
        let header =
            timeout(silence_timeout, read_frame(&mut self.read, self.version, HANDSHAKE_BYTES_MAX, &mut self.body));
        let header =
            header.await.map_err(|_| Failure::Retryable(format!("node {to} sent nothing for {silence_timeout:?}")))?;
        let header = header.map_err(|error| Failure::Retryable(error.to_string()))?;
        if header.kind == FrameKind::Refuse {
            let refusal = decode_refusal(&self.body)?;
            let reason = format!("node {to} refused it: {refusal}");
            return Err(match refusal.code {
                // Data that was damaged in transit may arrive intact next time.
                RefusalCode::Malformed => Failure::Retryable(reason),
                RefusalCode::Snapshot => Failure::NotStored(reason),
                _ => Failure::Permanent(reason),
            });
        }
        if header.group != *group {
            return Err(Failure::Retryable(format!("node {to} answered for group {}", header.group)));
        }
        match header.kind {
            FrameKind::SnapshotOffset => {
                let offset = decode_offset(&self.body)?;
                let bytes = file.name().bytes;
                if offset > bytes {
                    return Err(Failure::Retryable(format!("node {to} claims to have {offset} bytes of {bytes}")));
                }
                self.sender.acknowledge(offset);
                Ok(ReceiverAnswer::Offset(offset))
            }
            FrameKind::SnapshotWait => {
                self.sender.progressed_at.set(Instant::now());
                Ok(ReceiverAnswer::Wait)
            }
            FrameKind::SnapshotDone => Ok(ReceiverAnswer::Done),
            other => Err(WireError::Unexpected(other).into()),
        }
    }
}
