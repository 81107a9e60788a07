//! One authenticated connection to a peer: the shared handle, and its reader and writer tasks.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::idle::IdleTracker;
use super::peers::Peers;
use super::socket_writer::SocketWriter;
use super::traffic::TrafficCounters;
use crate::app_channel::measures::Limit;
use crate::engine::NodeId;
use crate::ids::GROUP_REPORT;
use crate::messages::handshake::{Hello, Refusal, RefusalCode, decode_refusal, encode_refusal};
use crate::messages::wire::{self, FrameKind, Header, WireError};
use crate::messages::{GroupReport, NetworkEvent};
use crate::transport::framing::read_buffer::{PEER_CAPACITY_MAX, ReadBuffer};
use crate::transport::snapshots::frames::DIAL_REQUEST;
use crate::transport::snapshots::receiver;
use crate::transport::tls::issuer::Issuer;
use crate::transport::tls::session::TlsSession;

/// The initial and minimal size of the read buffer.
const READ_BYTES_MIN: usize = 64 << 10;

/// Why a connection ends.
#[derive(Clone, Debug)]
pub(in crate::transport) struct ConnectionEnd {
    /// The reason, in one sentence.
    pub reason: String,
    /// Whether the peer has closed the connection with a Goodbye frame.
    pub clean: bool,
}

impl<T: Into<String>> From<T> for ConnectionEnd {
    fn from(reason: T) -> Self {
        Self { reason: reason.into(), clean: false }
    }
}

/// A connection. [`Peers`], the task that dials the peer, and the connection's own tasks share it.
pub(in crate::transport) struct Connection {
    /// Its number, unique among this node's connections to peers.
    pub number: u64,
    pub peer: NodeId,
    /// The peer's Hello.
    pub hello: Rc<Hello>,
    /// The CA of the peer's certificate, if there is TLS.
    pub issuer: Option<Issuer>,
    /// Whether this node dialled.
    pub dialled: bool,
    writer: SocketWriter,
    /// Encrypts the connection, if there is TLS.
    session: Option<RefCell<TlsSession>>,
    traffic: Rc<TrafficCounters>,
    /// Detects that nothing arrives any more.
    pub idle: IdleTracker,
    open: Cell<bool>,
    has_sent_goodbye: Cell<bool>,
    closed_notify: Notify,
    /// The reader and writer tasks, which end with the connection.
    pub tasks: RefCell<Vec<AbortHandle>>,
}

impl Connection {
    pub fn new(
        number: u64,
        hello: Hello,
        issuer: Option<Issuer>,
        dialled: bool,
        write: OwnedWriteHalf,
        session: Option<TlsSession>,
        traffic: Rc<TrafficCounters>,
    ) -> Self {
        Self {
            number,
            peer: hello.from,
            issuer,
            idle: IdleTracker::new(hello.keepalive_interval_ms),
            hello: Rc::new(hello),
            dialled,
            writer: SocketWriter::new(write),
            session: session.map(RefCell::new),
            traffic,
            open: Cell::new(true),
            has_sent_goodbye: Cell::new(false),
            closed_notify: Notify::new(),
            tasks: RefCell::default(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.open.get()
    }

    pub async fn closed(&self) {
        while self.open.get() {
            self.closed_notify.notified().await;
        }
    }

    /// Ends the reader and writer tasks, and closes the socket. Returns `false` if it was closed before.
    pub fn close(&self) -> bool {
        if !self.open.replace(false) {
            return false;
        }
        for task in self.tasks.borrow_mut().drain(..) {
            task.abort();
        }
        // The aborted tasks drop the socket only when the runtime gets to them, but the peer should see the end of
        // the stream now. The shutdown fails if the peer has closed first.
        let _ = self.writer.shut_down();
        self.closed_notify.notify_waiters();
        true
    }

    /// Sends a Goodbye frame, unless it was sent before. The peer then closes the connection.
    pub fn send_goodbye(&self) {
        if !self.has_sent_goodbye.replace(true) {
            // This fails if the peer has closed first.
            let _ = self.send_frame(FrameKind::Goodbye, &[]);
        }
    }

    /// Sends a short frame immediately.
    ///
    /// # Errors
    /// Why the connection has to be closed.
    pub fn send_frame(&self, kind: FrameKind, body: &[u8]) -> Result<(), String> {
        self.send(&mut wire::short_frame(kind, 0, body), usize::MAX)
    }

    /// Bytes that the socket has not taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.writer.unsent_bytes()
    }

    /// Writes as much of `buffer` as the socket accepts without waiting. The writer task gets the rest. `buffer` is
    /// empty afterwards.
    ///
    /// # Errors
    /// Why the connection has to be closed.
    pub fn send(&self, buffer: &mut Vec<u8>, backlog_bytes_max: usize) -> Result<(), String> {
        if let Some(session) = &self.session {
            session.borrow_mut().encrypt(buffer).map_err(|error| format!("encrypting data for it failed: {error}"))?;
        }
        self.traffic.record_sent(buffer.len());
        self.writer.write(buffer, backlog_bytes_max)
    }

    /// The writer task: writes what [`Connection::send`] could not.
    pub async fn run_writer(self: Rc<Self>, peers: Rc<Peers>) {
        let error = self.writer.run().await;
        peers.close(&self, format!("writing to it failed: {error}").into());
    }

    /// The reader task: turns received frames into events.
    pub async fn run_reader(self: Rc<Self>, version: u8, read: OwnedReadHalf, peers: Rc<Peers>) {
        let connection = Rc::clone(&self);
        let buffer = ReadBuffer::new(PEER_CAPACITY_MAX);
        let ciphertext = Vec::new();
        let mut reader = Reader { connection, version, read, ciphertext, buffer };
        let end: ConnectionEnd = loop {
            if !peers.is_closing() {
                peers.events.wait_for_capacity(peers.options.unread_bytes_max).await;
            }
            reader.buffer.make_room(READ_BYTES_MIN);
            match reader.read().await {
                Ok(ReadOutcome::Eof) => break "the peer closed the connection".into(),
                Ok(outcome) => {
                    if let Err(end) = reader.handle_frames(&peers) {
                        break end;
                    }
                    if outcome == ReadOutcome::BufferFull {
                        // There may be more to read. First let the driver, a task on this thread, handle the events.
                        tokio::task::yield_now().await;
                    }
                }
                Err(error) => break format!("reading from it failed: {error}").into(),
            }
        };
        peers.close(&self, end);
    }
}

/// The result of one read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadOutcome {
    /// The stream has ended.
    Eof,
    /// All data that had arrived was read.
    Drained,
    /// The buffer was filled, so there may be more.
    BufferFull,
}

impl ReadOutcome {
    fn with_data(is_full: bool) -> Self {
        if is_full { Self::BufferFull } else { Self::Drained }
    }
}

struct Reader {
    connection: Rc<Connection>,
    version: u8,
    read: OwnedReadHalf,
    /// Encrypted data from the socket, if there is TLS.
    ciphertext: Vec<u8>,
    buffer: ReadBuffer,
}

impl Reader {
    /// Waits for data, and appends it to the buffer.
    async fn read(&mut self) -> io::Result<ReadOutcome> {
        let buffer = &mut self.buffer.bytes;
        let Some(session) = &self.connection.session else {
            let capacity = buffer.capacity() - buffer.len();
            let count = self.read.read_buf(buffer).await?;
            self.connection.traffic.record_received(count);
            self.connection.idle.record_receive();
            return Ok(match count {
                0 => ReadOutcome::Eof,
                count => ReadOutcome::with_data(count == capacity),
            });
        };
        loop {
            // The first time, this decrypts what arrived directly after the handshake.
            let before = buffer.len();
            let outcome = ReadOutcome::with_data(self.ciphertext.len() == self.ciphertext.capacity());
            let wants_write = session.borrow_mut().decrypt(&self.ciphertext, buffer)?;
            self.ciphertext.clear();
            if wants_write {
                self.connection.send(&mut Vec::new(), usize::MAX).map_err(io::Error::other)?;
            }
            if buffer.len() > before {
                return Ok(outcome);
            }
            self.ciphertext.reserve(READ_BYTES_MIN);
            let count = self.read.read_buf(&mut self.ciphertext).await?;
            self.connection.traffic.record_received(count);
            self.connection.idle.record_receive();
            if count == 0 {
                return Ok(ReadOutcome::Eof);
            }
        }
    }

    fn handle_frames(&mut self, peers: &Rc<Peers>) -> Result<(), ConnectionEnd> {
        let connection = &self.connection;
        let limit = peers.options.frame_bytes_max;
        let refuse = |error: WireError| connection.refuse(&error, peers);
        while let Some((header, body)) = self.buffer.next_frame(self.version, limit).map_err(refuse)? {
            // A closing node waits only for the end of the stream, or for the Goodbye of a peer that closes too.
            if peers.is_closing() && header.kind != FrameKind::Goodbye {
                continue;
            }
            if let Some(end) = connection.handle_frame(header, body, peers).map_err(refuse)? {
                return Err(end);
            }
        }
        Ok(())
    }
}

impl Connection {
    /// Ends the connection of a peer that breaks the protocol, and sends it the reason.
    fn refuse(&self, error: &WireError, peers: &Peers) -> ConnectionEnd {
        if error.is_too_large() {
            peers.limits.record_refusal(Limit::FrameBytes);
        }
        let refusal = Refusal::new(RefusalCode::Malformed, error.to_string());
        // This may fail: the connection ends in any case.
        let _ = self.send(&mut encode_refusal(&refusal), usize::MAX);
        refusal.reason.into()
    }

    /// Handles one frame. If it ends the connection, returns the reason.
    fn handle_frame(&self, header: Header, body: &[u8], peers: &Rc<Peers>) -> Result<Option<ConnectionEnd>, WireError> {
        let from = self.peer;
        let weight_max = peers.options.frame_bytes_max;
        match header.kind {
            FrameKind::Raft => {
                let (mut messages, weight) = wire::decode_raft(body, weight_max)?;
                let received_count = messages.len();
                messages.retain(|message| message.from == from);
                if messages.len() < received_count {
                    peers.report_dropped(from, header.group, "it sent Raft messages in another node's name");
                }
                if !messages.is_empty() {
                    peers.events.push_raft(from, header.group, messages, weight);
                }
            }
            FrameKind::Propose => {
                let proposed = wire::decode_propose(body, weight_max)?;
                if let Some(error) = proposed.unreadable {
                    peers.report_dropped(
                        from,
                        header.group,
                        &format!("it forwarded a command that cannot be read: {error}"),
                    );
                }
                if !proposed.commands.is_empty() {
                    let event = NetworkEvent::Propose { from, group: header.group, commands: proposed.commands };
                    peers.events.push(event, proposed.weight);
                }
            }
            FrameKind::Rejected => {
                let rejected = wire::decode_rejected(body)?;
                peers.events.push(NetworkEvent::Rejected { from, group: header.group, rejected }, body.len());
            }
            FrameKind::Formation if body == DIAL_REQUEST => receiver::dial_sender(peers, from),
            FrameKind::Formation => {
                peers.events.push(NetworkEvent::Bootstrap { from, body: body.to_vec() }, body.len())
            }
            FrameKind::Dropped => {
                let reason = wire::decode_dropped(body)?;
                peers.events.push(NetworkEvent::Dropped { from, group: header.group, reason }, body.len());
            }
            FrameKind::Durable if header.group == GROUP_REPORT => {
                let report = Box::new(GroupReport::read(body)?);
                let weight = report.weight() + body.len();
                peers.events.push(NetworkEvent::Groups { from, report }, weight);
            }
            FrameKind::Durable => {
                let index = wire::decode_durable(body)?;
                peers.events.push(NetworkEvent::Durable { from, group: header.group, index }, body.len());
            }
            FrameKind::Alive => {
                self.traffic.set_wall_clock(wire::decode_alive(body)?, (peers.options.now)());
                self.traffic.memory.set(wire::decode_alive_memory(body));
            }
            FrameKind::Goodbye => {
                return Ok(Some(ConnectionEnd { reason: "the peer shut down cleanly".into(), clean: true }));
            }
            FrameKind::Refuse => {
                let refusal = decode_refusal(body)?;
                peers.report_outbound_refusal(from, false, &refusal);
                return Ok(Some(format!("it refused this node: {refusal}").into()));
            }
            // Handshakes are over, and snapshots, tools and clients have connections of their own.
            other => return Err(WireError::Unexpected(other)),
        }
        Ok(None)
    }
}
