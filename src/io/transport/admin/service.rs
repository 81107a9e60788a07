//! Serves operators' tools, such as the command `aioraft`. Each has its own connection, which carries nothing else. The
//! driver's answers are queued here until the tool has read them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::app_channel::measures::Limit;
use crate::compat::release_0_6;
use crate::messages::admin::{
    AdminOperation, Answer, Problem, ProblemKind, REQUEST_BYTES_MAX, Response, decode_request, encode_response,
};
use crate::messages::handshake::{Refusal, RefusalCode, Role};
use crate::messages::wire::{FrameKind, WireError};
use crate::messages::{Capabilities, NetworkEvent};
use crate::transport::common::sockets::configure_for_files;
use crate::transport::framing::frames::{FrameError, read_frame};
use crate::transport::handshake::io::{Handshake, linger, send_refusal};
use crate::transport::peer::peers::Peers;
use crate::transport::tls::issuer::{Issuer, wait_until_removed};
use crate::transport::tls::stream::{MaybeTlsStream, send};

#[derive(Default)]
pub(in crate::transport) struct Tools {
    /// The number of the last connection.
    last_connection_number: Cell<u64>,
    /// Oldest first.
    connected: RefCell<Vec<Entry>>,
    /// Notified when a tool has disconnected.
    disconnected: Notify,
}

struct Entry {
    tool: Rc<Tool>,
    task: AbortHandle,
}

/// One tool's connection.
struct Tool {
    number: u64,
    version: u8,
    /// The role from its handshake, which limits its requests.
    role: Role,
    /// Whether its certificate admits a new member.
    may_join: bool,
    capabilities: Capabilities,
    /// Set for a joining node whose release is too old.
    release_refusal: Option<Refusal>,
    /// The number of requests that were read and whose answers are not written yet.
    in_flight: Cell<usize>,
    has_sent_request: Cell<bool>,
    /// The encoded answers that are not written yet, in order.
    answers: RefCell<VecDeque<Vec<u8>>>,
    /// Notified when there is an answer to write, or this node closes.
    wake_writer: Notify,
    /// Notified when an answer was written.
    answer_written: Notify,
    /// When the tool last sent a request, or an answer was written.
    active_at: Cell<Instant>,
    closing: Cell<bool>,
}

/// Why a tool's connection ends.
enum ToolEnd {
    /// The tool has disconnected or is idle, or this node closes.
    Closed(String),
    /// The node refuses the tool, and sends the reason.
    Refused(Refusal),
}

impl From<FrameError> for ToolEnd {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Io(error) => Self::Closed(error.to_string()),
            FrameError::Wire(error) => error.into(),
        }
    }
}

impl From<WireError> for ToolEnd {
    fn from(error: WireError) -> Self {
        Self::Refused(Refusal::new(RefusalCode::Malformed, error.to_string()))
    }
}

/// Handles a connection whose handshake identifies an operator's tool, or a node that asks to join.
pub(in crate::transport) fn admit(
    peers: &Rc<Peers>,
    handshake: Handshake,
    mut stream: MaybeTlsStream,
    from: SocketAddr,
) {
    if peers.is_closing() || configure_for_files(stream.socket(), peers.options.silence_timeout).is_err() {
        return;
    }
    if !peers.services.tools.make_room(peers) {
        peers.limits.record_refusal(Limit::AdminConnections);
        let connections_max = peers.options.admin_connections_max;
        let refusal = Refusal::new(
            RefusalCode::Busy,
            format!(
                "this node already serves {connections_max} admin connections (admin_connections): try again when one \
                 of them has finished"
            ),
        );
        peers.log_tool_refusal(from, &refusal);
        // This task ends soon, because the time to send a refusal is limited.
        peers.tasks.spawn(async move { send_refusal(&mut stream, &refusal).await });
        return;
    }
    let release_refusal = handshake.hello.check_release().err();
    if let Some(refusal) = &release_refusal {
        peers.log_tool_refusal(from, refusal);
    }
    tracing::debug!(node = peers.me, %from, rights = ?handshake.rights, "an admin client connected");
    let number = peers.services.tools.last_connection_number.get() + 1;
    peers.services.tools.last_connection_number.set(number);
    let tool = Rc::new(Tool {
        number,
        version: handshake.version,
        role: handshake.hello.role,
        may_join: handshake.rights.join,
        capabilities: handshake.hello.capabilities,
        release_refusal,
        in_flight: Cell::new(0),
        has_sent_request: Cell::new(false),
        answers: RefCell::default(),
        wake_writer: Notify::new(),
        answer_written: Notify::new(),
        active_at: Cell::new(Instant::now()),
        closing: Cell::new(false),
    });
    // The new task cannot run until the current task yields, so it is in the list before it can end.
    if let Some(task) = peers.tasks.spawn(Rc::clone(&tool).run(Rc::clone(peers), stream, from, handshake.issuer)) {
        peers.services.tools.connected.borrow_mut().push(Entry { tool, task });
    }
}

impl Tools {
    /// Frees a slot for another tool. If there are too many, this disconnects the oldest one without a pending request.
    /// Returns `false` if every tool has a pending request.
    fn make_room(&self, peers: &Peers) -> bool {
        let mut connected = self.connected.borrow_mut();
        if connected.len() < peers.options.admin_connections_max.max(1) {
            return true;
        }
        let Some(idle) = connected.iter().position(|entry| entry.tool.in_flight.get() == 0) else { return false };
        let entry = connected.remove(idle);
        entry.task.abort();
        entry.tool.report_disconnect(peers);
        true
    }

    /// Queues an answer to a tool. Does nothing if the tool has disconnected.
    pub fn answer(&self, connection: u64, response: &Response) {
        let connected = self.connected.borrow();
        let Some(entry) = connected.iter().find(|entry| entry.tool.number == connection) else { return };
        let refusal = release_0_6::refusal_for(entry.tool.capabilities, response);
        let frame = encode_response(refusal.as_ref().unwrap_or(response)).or_else(|error| {
            let problem = Problem::new(ProblemKind::Unknown, format!("the answer cannot be sent: {error}"));
            encode_response(&Response { number: response.number, answer: Some(Answer::Problem(problem)) })
        });
        // The encoded `Problem` always fits into a frame.
        entry.tool.answers.borrow_mut().push_back(frame.unwrap_or_default());
        entry.tool.wake_writer.notify_one();
    }

    /// Waits until all tools have read their answers, and disconnects them. Further requests are not read.
    pub async fn disconnect(&self) {
        for entry in self.connected.borrow().iter() {
            entry.tool.closing.set(true);
            entry.tool.wake_writer.notify_one();
        }
        while !self.connected.borrow().is_empty() {
            // No other task runs between the check and the wait: all run on this thread.
            self.disconnected.notified().await;
        }
    }

    fn remove(&self, number: u64) {
        self.connected.borrow_mut().retain(|entry| entry.tool.number != number);
        self.disconnected.notify_one();
    }
}

impl Tool {
    async fn run(
        self: Rc<Self>,
        peers: Rc<Peers>,
        mut stream: MaybeTlsStream,
        from: SocketAddr,
        issuer: Option<Issuer>,
    ) {
        let (mut read, mut write) = split(&mut stream);
        let end = tokio::select! {
            biased;
            refusal = wait_until_removed(issuer) => {
                // The refusal is not sent, because it might land in the middle of a partly written answer.
                peers.log_tool_refusal(from, &refusal);
                ToolEnd::Closed(refusal.reason)
            }
            end = self.read(&peers, &mut read) => end,
            end = self.write(&mut write, peers.options.admin_idle_timeout) => end,
            end = self.watch_idle(peers.options.admin_idle_timeout) => end,
        };
        if self.closing.get() {
            linger(&mut stream).await;
        }
        peers.services.tools.remove(self.number);
        self.report_disconnect(&peers);
        match end {
            ToolEnd::Closed(reason) => tracing::debug!(node = peers.me, %reason, "an admin client disconnected"),
            ToolEnd::Refused(refusal) => {
                peers.log_tool_refusal(from, &refusal);
                send_refusal(&mut stream, &refusal).await;
            }
        }
    }

    /// Reports to the driver that this tool needs no more answers.
    fn report_disconnect(&self, peers: &Peers) {
        if self.has_sent_request.get() {
            peers.events.push(NetworkEvent::ToolDisconnected { connection: self.number }, 0);
        }
    }

    async fn read(&self, peers: &Peers, from: &mut (impl AsyncRead + Unpin)) -> ToolEnd {
        loop {
            match self.read_request(peers, from).await {
                Ok(()) => {}
                Err(end) => return end,
            }
        }
    }

    async fn read_request(&self, peers: &Peers, from: &mut (impl AsyncRead + Unpin)) -> Result<(), ToolEnd> {
        let options = &peers.options;
        while self.closing.get() || self.in_flight.get() >= options.admin_in_flight_max.max(1) {
            self.answer_written.notified().await;
        }
        peers.events.wait_for_capacity(options.unread_bytes_max).await;
        let mut body = Vec::new();
        let limit = options.admin_request_bytes_max.min(REQUEST_BYTES_MAX);
        let header = read_frame(from, self.version, limit, &mut body).await?;
        match header.kind {
            FrameKind::AdminRequest => {}
            FrameKind::Goodbye | FrameKind::Refuse => {
                return Err(ToolEnd::Closed("it has closed the connection".into()));
            }
            other => return Err(WireError::Unexpected(other).into()),
        }
        let mut request = decode_request(&body)?;
        if self.role == Role::Join && !matches!(request.ask, Some(AdminOperation::Join(_))) {
            let reason = "a connection for joining the cluster accepts no other request";
            return Err(ToolEnd::Refused(Refusal::new(RefusalCode::Role, reason)));
        }
        // A request without an address only asks a question, which a recorded member may do.
        if self.role == Role::Join
            && !self.may_join
            && matches!(&request.ask, Some(AdminOperation::Join(join)) if !join.address.is_empty())
        {
            let reason = "the certificate of the joining node has a role that is not a valid role URI: issue one with \
                          the name URI:aioraft:role:peer";
            return Err(ToolEnd::Refused(Refusal::new(RefusalCode::Role, reason)));
        }
        let timeout_max_ms = u64::try_from(options.admin_timeout_max.as_millis()).unwrap_or(u64::MAX);
        request.timeout_ms = request.timeout_ms.min(timeout_max_ms);
        self.active_at.set(Instant::now());
        self.in_flight.set(self.in_flight.get() + 1);
        if let Some(refusal) = &self.release_refusal
            && let Some(AdminOperation::Join(join)) = &request.ask
            && let Some(problem) = join.refusal_for_release(refusal)
        {
            let response = Response { number: request.number, answer: Some(Answer::Problem(problem)) };
            peers.services.tools.answer(self.number, &response);
            return Ok(());
        }
        self.has_sent_request.set(true);
        peers.events.push(NetworkEvent::ToolRequest { connection: self.number, request }, body.len());
        Ok(())
    }

    async fn write(&self, to: &mut (impl AsyncWrite + Unpin), limit: Duration) -> ToolEnd {
        loop {
            let Some(frame) = self.next_answer() else {
                if self.closing.get() {
                    return ToolEnd::Closed("this node is closing".into());
                }
                self.wake_writer.notified().await;
                continue;
            };
            match timeout(limit, send(to, &frame)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return ToolEnd::Closed(error.to_string()),
                Err(_) => return ToolEnd::Closed(format!("it did not read its answers for {limit:?}")),
            }
            self.active_at.set(Instant::now());
            self.in_flight.set(self.in_flight.get().saturating_sub(1));
            self.answer_written.notify_one();
        }
    }

    fn next_answer(&self) -> Option<Vec<u8>> {
        self.answers.borrow_mut().pop_front()
    }

    /// Returns when the tool has no pending request and has sent none for `idle`. A request that has arrived only in
    /// part does not count.
    async fn watch_idle(&self, idle: Duration) -> ToolEnd {
        loop {
            sleep_until(self.active_at.get() + idle).await;
            if self.in_flight.get() > 0 {
                self.active_at.set(Instant::now());
            } else if self.active_at.get().elapsed() >= idle {
                return ToolEnd::Closed(format!("it sent no request for {idle:?}"));
            }
        }
    }
}
