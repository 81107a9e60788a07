//! Serves clients. Each has its own connection, with a channel for each group. Each frame of requests is an event for
//! the driver, the loop that runs the node. The driver's answers are written at the end of each round of that loop.

mod channels;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use self::channels::Channels;
use crate::app_channel::measures::Limit;
use crate::compat::release_0_6;
use crate::messages::Capabilities;
use crate::messages::NetworkEvent;
use crate::messages::client::channels::{ChannelId, NO_CHANNEL};
use crate::messages::client::{ANSWERS_BYTES_MAX, FRAME_BYTES_SOFT_MAX, ReadFailure, Reply};
use crate::messages::handshake::{Refusal, RefusalCode};
use crate::messages::wire::{FrameKind, WireError};
use crate::transport::client::duplex::{ClientStream, Duplex};
use crate::transport::common::process::LocalProcess;
use crate::transport::common::sockets::configure;
use crate::transport::handshake::io::Handshake;
use crate::transport::peer::peers::Peers;
use crate::transport::tls::issuer::{Issuer, wait_until_removed};

/// Why a closing node refuses new connections and channels.
const CLOSING_REASON: &str = "this node is closing: connect to another one";

/// A client that is far behind still gets such answers, as those to its requests for the status.
const SHORT_ANSWER_BYTES_MAX: usize = 16 << 10;

/// A longer answer is worth a write of its own.
const COPIED_ANSWER_BYTES_MAX: usize = 64 << 10;

/// The clients that are connected.
#[derive(Default)]
pub(in crate::transport) struct ServedClients {
    /// The number of the last connection or channel.
    last_connection_number: Cell<u64>,
    connected: RefCell<BTreeMap<u64, Rc<ServedClient>>>,
    /// The open channels of all connections, by their numbers.
    channels: RefCell<BTreeMap<u64, (Rc<ServedClient>, ChannelId)>>,
    /// Clients with answers to write at the end of this round.
    unflushed: RefCell<Vec<Rc<ServedClient>>>,
    /// Notified when a client has disconnected.
    disconnected: Notify,
    /// Whether all clients were asked to connect to other nodes, and new ones are refused.
    is_redirecting: Cell<bool>,
}

/// One client's connection.
struct ServedClient {
    number: u64,
    /// `None` for a client on the Unix socket.
    source: Option<IpAddr>,
    /// The client's address or process, for logs and operators.
    address: String,
    /// Whether the client's certificate allows it to change anything.
    may_write: bool,
    capabilities: Capabilities,
    /// The client's process, if it runs on this machine.
    process: Option<LocalProcess>,
    duplex: RefCell<Duplex>,
    /// An upper bound for the unsent bytes that belong to long answers of reads. These do not count against the limit
    /// of the backlog: a client that was disconnected would retry its reads at each node. Further ones fail instead.
    unsent_read_bytes: Cell<usize>,
    /// Notified when the stream has not taken all answers of a round.
    has_backlog: Notify,
    channels: RefCell<Channels>,
    /// Notified when a request was answered.
    answered: Notify,
    /// When data last arrived.
    received_at: Cell<Instant>,
    /// Whether the node is reading from the client. The client's silence timeout can only expire while it is.
    is_reading: Cell<bool>,
    /// Why the connection must end, once that is decided.
    end_reason: RefCell<Option<ClientEnd>>,
    ended: Notify,
}

/// Why a client's connection ends.
#[derive(Clone, Debug)]
enum ClientEnd {
    /// The connection broke, or the client is silent.
    Closed(String),
    /// The node refuses the client, and sends the reason.
    Refused(Refusal),
    /// This node closes. The client was asked to connect to another node, and will disconnect.
    NodeClosing,
}

impl From<io::Error> for ClientEnd {
    fn from(error: io::Error) -> Self {
        Self::Closed(format!("the connection broke: {error}"))
    }
}

impl From<WireError> for ClientEnd {
    fn from(error: WireError) -> Self {
        Self::Refused(Refusal::new(RefusalCode::Malformed, error.to_string()))
    }
}

/// Handles a connection whose handshake identifies a client.
pub(in crate::transport) fn admit(
    peers: &Rc<Peers>,
    handshake: Handshake,
    stream: crate::transport::tls::stream::MaybeTlsStream,
    from: SocketAddr,
) {
    // A socket that cannot be configured is closed already.
    if configure(stream.socket(), peers.options.silence_timeout).is_ok() {
        let source = from.ip().to_canonical();
        serve(peers, &handshake, stream, Some(source), from.to_string());
    }
}

/// Serves a client after its handshake. `source` and `address` are those of [`ServedClient`].
pub(in crate::transport) fn serve(
    peers: &Rc<Peers>,
    handshake: &Handshake,
    stream: impl ClientStream + 'static,
    source: Option<IpAddr>,
    address: String,
) {
    if peers.is_closing() {
        return;
    }
    let number = peers.services.clients.next_number();
    let client = Rc::new(ServedClient {
        number,
        source,
        address,
        may_write: handshake.rights.write,
        capabilities: handshake.hello.capabilities,
        process: handshake.process,
        duplex: RefCell::new(Duplex::new(stream, handshake.version, FrameKind::ClientAnswer)),
        unsent_read_bytes: Cell::new(0),
        has_backlog: Notify::new(),
        channels: RefCell::new(Channels::new(number, peers.options.client_in_flight_max)),
        answered: Notify::new(),
        received_at: Cell::new(Instant::now()),
        is_reading: Cell::new(true),
        end_reason: RefCell::new(peers.services.clients.refusal(peers, source).map(ClientEnd::Refused)),
        ended: Notify::new(),
    });
    match &*client.end_reason.borrow() {
        Some(ClientEnd::Refused(refusal)) => peers.log_client_refusal(source, refusal),
        _ => {
            tracing::debug!(node = peers.me, client = number, "a client is connected");
            peers.services.clients.connected.borrow_mut().insert(number, Rc::clone(&client));
            peers.services.clients.channels.borrow_mut().insert(number, (Rc::clone(&client), NO_CHANNEL));
        }
    }
    peers.tasks.spawn(client.run(Rc::clone(peers), handshake.issuer.clone()));
}

impl ServedClients {
    fn next_number(&self) -> u64 {
        self.last_connection_number.set(self.last_connection_number.get() + 1);
        self.last_connection_number.get()
    }

    pub fn count(&self) -> usize {
        self.connected.borrow().len()
    }

    pub fn may_write(&self, connection: u64) -> bool {
        self.channels.borrow().get(&connection).is_some_and(|(client, _)| client.may_write)
    }

    pub fn address(&self, connection: u64) -> String {
        self.channels.borrow().get(&connection).map(|(client, _)| client.address.clone()).unwrap_or_default()
    }

    /// The reason to refuse a new client, if there is one.
    fn refusal(&self, peers: &Peers, source: Option<IpAddr>) -> Option<Refusal> {
        let options = &peers.options;
        let connected = self.connected.borrow();
        let total_max = options.client_connections_max;
        let per_address_max = options.client_connections_per_address_max;
        let reason = if self.is_redirecting.get() {
            CLOSING_REASON.to_owned()
        } else if connected.len() >= total_max {
            peers.limits.record_refusal(Limit::MaxClients);
            format!("this node serves {total_max} clients already (Config.max_clients): connect to another one")
        } else if connected.values().filter(|other| other.source == source).count() >= per_address_max {
            peers.limits.record_refusal(Limit::MaxClientsPerAddress);
            format!(
                "this node serves {per_address_max} clients of this address already \
                 (Config.max_clients_per_address): let some of them share a connection, or connect to another node"
            )
        } else {
            return None;
        };
        Some(Refusal::new(RefusalCode::Busy, reason))
    }

    /// Adds an answer to this round's frames for a client. Does nothing if the client has disconnected. An answer that
    /// is too large for a frame is replaced with an error.
    pub fn add_answer(&self, connection: u64, answer: Reply<'_>) {
        if let Some((client, id)) = self.admit_answer(connection, answer) {
            let answer = release_0_6::reply_for(client.capabilities, answer);
            client.duplex.borrow_mut().put(id, |buffer| answer.put(buffer));
        }
    }

    /// As [`Self::add_answer`], for a [`Reply::Answered`]. A long one is not copied.
    pub fn add_read_answer(&self, connection: u64, call: u64, index: u64, answer: Vec<u8>) {
        let reply = Reply::Answered { call, index, answer: &answer };
        if answer.len() <= COPIED_ANSWER_BYTES_MAX {
            self.add_answer(connection, reply);
        } else if let Some((client, id)) = self.admit_answer(connection, reply) {
            client.duplex.borrow_mut().put_long_answer(id, call, index, answer);
        }
    }

    /// Returns where an answer goes. `None` if no client awaits it, or if an error has taken its place.
    fn admit_answer(&self, connection: u64, answer: Reply<'_>) -> Option<(Rc<ServedClient>, ChannelId)> {
        let (client, id) = self.channels.borrow().get(&connection).cloned()?;
        if !client.duplex.borrow().has_new_frames() {
            self.unflushed.borrow_mut().push(Rc::clone(&client));
        }
        if !client.count_answer(id, &answer) {
            return None;
        }
        let limit = ANSWERS_BYTES_MAX - FRAME_BYTES_SOFT_MAX;
        let size = answer.size();
        let unsent = client.duplex.borrow().unsent_bytes();
        let put = |answer: Reply<'_>| client.duplex.borrow_mut().put(id, |buffer| answer.put(buffer));
        match answer {
            Reply::Answered { call, .. } if unsent > ANSWERS_BYTES_MAX && size > SHORT_ANSWER_BYTES_MAX => {
                let reason = "too many answers are unread: request less at once, or read in pages, as scan() does";
                put(Reply::Failed { call, problem: ReadFailure::Refused, reason });
            }
            _ if size <= limit => {
                let added =
                    if matches!(answer, Reply::Answered { .. }) && size > SHORT_ANSWER_BYTES_MAX { size } else { 0 };
                client.unsent_read_bytes.set(client.unsent_read_bytes.get().min(unsent) + added);
                return Some((client, id));
            }
            Reply::Outcome { number, index, .. } => put(Reply::WithoutResult { number, index }),
            Reply::Answered { call, .. } => {
                let reason = format!("the answer has {size} bytes, and the limit is {limit}: request less");
                put(Reply::Failed { call, problem: ReadFailure::Refused, reason: &reason });
            }
            // Error messages and addresses always fit.
            _ => {}
        }
        None
    }

    pub fn flush(&self, peers: &Peers) {
        for client in self.unflushed.borrow_mut().drain(..) {
            client.flush(peers);
        }
    }

    pub fn refuse(&self, peers: &Peers, connection: u64, refusal: Refusal) {
        let channel = self.channels.borrow().get(&connection).cloned();
        match channel {
            Some((client, NO_CHANNEL)) => client.end(ClientEnd::Refused(refusal)),
            Some((client, id)) => client.refuse_channel(peers, id, &refusal),
            None => {}
        }
    }

    /// Asks all clients to connect to other nodes. New ones are refused.
    pub fn redirect(&self, peers: &Peers) {
        if self.is_redirecting.replace(true) {
            return;
        }
        let numbers: Vec<_> = self.channels.borrow().keys().copied().collect();
        for number in numbers {
            self.add_answer(number, Reply::HostClosing);
        }
        self.flush(peers);
    }

    /// Asks all clients to connect to other nodes, and waits until they have disconnected. Further requests are not
    /// read.
    pub async fn disconnect(&self, peers: &Peers) {
        self.redirect(peers);
        for client in self.connected.borrow().values() {
            client.end(ClientEnd::NodeClosing);
        }
        while !self.connected.borrow().is_empty() {
            // No other task runs between the check and the wait: all run on this thread.
            self.disconnected.notified().await;
        }
    }

    /// Writes as much as the streams accept, and drops the connections. They close when their tasks have ended.
    pub fn stop(&self, peers: &Peers) {
        self.flush(peers);
        self.connected.borrow_mut().clear();
        self.channels.borrow_mut().clear();
    }

    fn remove(&self, number: u64) -> bool {
        let removed = self.connected.borrow_mut().remove(&number);
        if let Some(client) = &removed {
            client.channels.borrow().numbers().for_each(|number| drop(self.channels.borrow_mut().remove(&number)));
        }
        self.disconnected.notify_one();
        removed.is_some()
    }
}

impl ServedClient {
    fn flush(&self, peers: &Peers) {
        // The long answers of some groups must not disconnect the others. Reads fail before this much is unsent.
        let exempt_bytes =
            if self.channels.borrow().are_several() { 2 * ANSWERS_BYTES_MAX } else { self.unsent_read_bytes.get() };
        let backlog_bytes_max = peers.options.client_backlog_bytes_max.saturating_add(exempt_bytes);
        let mut duplex = self.duplex.borrow_mut();
        // One long answer must not disconnect a client that keeps reading. So only bytes from earlier rounds count.
        let backlog_bytes = duplex.backlog_bytes();
        let flushed = duplex.flush();
        let unsent = duplex.unsent_bytes();
        drop(duplex);
        match flushed {
            Ok(true) => {}
            Ok(false) if backlog_bytes > backlog_bytes_max => {
                peers.limits.record_refusal(Limit::ClientBacklogBytes);
                let reason = format!(
                    "it did not read its answers: {unsent} bytes are unsent, and the limit is {backlog_bytes_max} \
                     (client_backlog_bytes)"
                );
                if peers.may_log_unauthenticated((self.source, "slow reader")) {
                    let limit = "client_backlog_bytes";
                    tracing::warn!(node = peers.me, client = self.number, limit, "disconnected a client: {reason}");
                }
                self.end(ClientEnd::Closed(reason));
            }
            Ok(false) => self.has_backlog.notify_one(),
            Err(error) => self.end(error.into()),
        }
    }

    fn end(&self, end: ClientEnd) {
        self.end_reason.borrow_mut().get_or_insert(end);
        self.ended.notify_one();
    }

    async fn run(self: Rc<Self>, peers: Rc<Peers>, issuer: Option<Issuer>) {
        let end = tokio::select! {
            biased;
            end = self.wait_for_end() => end,
            refusal = wait_until_removed(issuer) => ClientEnd::Refused(refusal),
            end = self.read(&peers) => end,
            end = self.write() => end,
            end = self.watch_silence(&peers) => end,
        };
        let reason = match &end {
            ClientEnd::Closed(reason) => reason.clone(),
            ClientEnd::Refused(refusal) => refusal.reason.clone(),
            ClientEnd::NodeClosing => "this node is closing".to_owned(),
        };
        let was_served = !matches!(end, ClientEnd::NodeClosing) && peers.services.clients.remove(self.number);
        if was_served {
            tracing::debug!(node = peers.me, client = self.number, %reason, "a client has disconnected");
            let channels = self.channels.borrow();
            channels
                .numbers()
                .for_each(|connection| peers.events.push(NetworkEvent::ClientDisconnected { connection }, 0));
            if let Some(process) = self.process {
                let reports = channels.recent_numbers().map(|connection| NetworkEvent::ClientExited { connection });
                peers.report_exit(process, reports.collect());
            }
        }
        if let ClientEnd::Refused(refusal) = &end {
            if was_served {
                peers.log_client_refusal(self.source, refusal);
            }
            self.duplex.borrow_mut().refuse(refusal);
        }
        if !matches!(end, ClientEnd::Closed(_)) {
            // A client that does not read the frames in time does not get the reason.
            let _ = timeout(peers.options.handshake_timeout, self.send_last_frames()).await;
        }
        if matches!(end, ClientEnd::NodeClosing) {
            peers.services.clients.remove(self.number);
        }
    }

    async fn wait_for_end(&self) -> ClientEnd {
        loop {
            if let Some(end) = self.end_reason.borrow().clone() {
                return end;
            }
            self.ended.notified().await;
        }
    }

    async fn send_last_frames(&self) -> io::Result<()> {
        poll_fn(|context| self.duplex.borrow_mut().poll_write(context)).await?;
        poll_fn(|context| self.duplex.borrow_mut().poll_linger(context)).await
    }

    async fn write(&self) -> ClientEnd {
        loop {
            self.has_backlog.notified().await;
            loop {
                // A blocked stream keeps only the last waker, and `flush` replaces that with a no-op waker. So this
                // task must poll again after each `flush`.
                tokio::select! {
                    biased;
                    written = poll_fn(|context| self.duplex.borrow_mut().poll_write(context)) => match written {
                        Ok(()) => break,
                        Err(error) => return error.into(),
                    },
                    () = self.has_backlog.notified() => {}
                }
            }
        }
    }

    /// Returns when nothing has arrived for too long.
    async fn watch_silence(&self, peers: &Peers) -> ClientEnd {
        let limit = peers.options.client_silence_timeout;
        while self.received_at.get().elapsed() < limit {
            sleep_until(self.received_at.get() + limit).await;
            if !self.is_reading.get() {
                self.received_at.set(Instant::now());
            }
        }
        peers.limits.record_refusal(Limit::ClientSilence);
        ClientEnd::Closed(format!("it has sent nothing for {limit:?} (client_silence)"))
    }

    async fn read(self: &Rc<Self>, peers: &Peers) -> ClientEnd {
        loop {
            self.is_reading.set(false);
            self.wait_for_capacity(peers).await;
            self.received_at.set(Instant::now());
            self.is_reading.set(true);
            match poll_fn(|context| self.duplex.borrow_mut().poll_read(context)).await {
                Ok(0) => return ClientEnd::Closed("it closed the connection".into()),
                Ok(_) => {}
                Err(error) => return error.into(),
            }
            if let Err(end) = self.handle_frames(peers) {
                return end;
            }
            // Lets the driver run before the next read.
            tokio::task::yield_now().await;
        }
    }

    /// Waits while this client has too many or too long pending requests, or the driver has too much unread data.
    async fn wait_for_capacity(&self, peers: &Peers) {
        while self.channels.borrow().are_full() {
            self.answered.notified().await;
        }
        peers.events.wait_for_capacity(peers.options.unread_bytes_max).await;
    }
}
