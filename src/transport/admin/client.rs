//! The tool's side: sends requests to a node, and blocks until the answers arrive. It needs no tokio runtime.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustls::{ClientConnection, StreamOwned};
use socket2::SockRef;

use crate::transport::admin::messages::{
    decode_response, encode_request, AdminAsk, AdminRequest, Answer, Problem, ProblemKind, RESPONSE_BYTES_MAX,
};
use crate::transport::common::sockets;
use crate::transport::handshake::{
    decode_answer, decode_refusal, encode_confirm, encode_offer, HandshakeOffer, Hello, Refusal, Role,
};
use crate::transport::tls::certificate::{check_node, name_of};
use crate::transport::tls::secure::TlsHandshakeError;
use crate::transport::tls::Files;
use crate::transport::wire::{
    printable, FrameKind, Header, WireError, HANDSHAKE_BYTES_MAX, HANDSHAKE_FORMAT, HEADER_LEN,
};

/// The time after a request's timeout in which the node can still report the timeout.
const GRACE: Duration = Duration::from_secs(1);

/// The timeout for connecting and the handshake together. The request's own timeout applies if it is shorter.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// How often a waiting call checks whether it was cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The interval of TCP keepalive probes.
const PROBE: Duration = Duration::from_secs(5);

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CallError {
    /// The tool could not connect to a node at this address. No request was sent.
    #[error("{0}")]
    Unreachable(String),
    /// The node or this tool refused the connection. The node has read no request.
    #[error("{0}")]
    TurnedAway(Refusal),
    /// The request was sent, but no answer arrived. The node may have carried it out.
    #[error("{0}")]
    Lost(String),
    /// The node answered that it did not carry out the request, or that it does not know the outcome.
    #[error("{}", .0.reason)]
    Problem(Problem),
}

/// The error for an answer that does not match the request.
pub(super) fn mixed_up() -> CallError {
    let reason = "the node's answer does not match the request: it does not follow the protocol";
    CallError::Problem(Problem::new(ProblemKind::Refused, reason))
}

/// One request to one node.
#[derive(Clone, Debug)]
pub struct ToolCall {
    /// The node's address, `host:port`.
    pub address: String,
    /// The cluster's name. A node of another cluster refuses the tool.
    pub cluster: String,
    /// The request.
    pub ask: AdminAsk,
    /// The timeout of the request.
    pub timeout: Duration,
    /// This tool's certificate files, if the node uses TLS.
    pub tls: Option<Files>,
}

impl ToolCall {
    /// Sends the request and waits for the answer. Another thread can cancel the call with `is_given_up`: the call then
    /// ends soon, unless it is looking up a name or connecting.
    ///
    /// # Errors
    /// The request failed, or no answer arrived.
    pub fn run(&self, is_given_up: &AtomicBool) -> Result<Answer, CallError> {
        let begun = Instant::now();
        let mut session = self.connect(is_given_up)?;
        session.ask(self.ask.clone(), self.timeout.saturating_sub(begun.elapsed()))
    }

    /// Connects to the node and completes the handshake.
    pub(super) fn connect<'a>(&'a self, is_given_up: &'a AtomicBool) -> Result<ToolConnection<'a>, CallError> {
        let now = Instant::now();
        let dialled_by = now.checked_add(self.timeout).unwrap_or(now).min(now + HANDSHAKE);
        let unreachable = |problem: String| CallError::Unreachable(format!("{}: {problem}", self.address));
        let stream = connect(&self.address, dialled_by)
            .map_err(|error| unreachable(format!("it cannot be connected to ({error}): does a node run there?")))?;
        let until = Rc::new(Cell::new(dialled_by));
        let stream = self.secure(Line { stream, until: Rc::clone(&until), is_given_up })?;
        let mut line = Channel { stream, until };
        let version = self.handshake(&mut line).map_err(|problem| self.broken(problem))?;
        Ok(ToolConnection { address: &self.address, line, version, asked: 0, early: VecDeque::new() })
    }

    /// If this tool has certificate files: encrypts the connection, and checks that the other side is a node.
    fn secure<'a>(&self, line: Line<'a>) -> Result<Box<dyn ReadWrite + 'a>, CallError> {
        let Some(files) = &self.tls else { return Ok(Box::new(line)) };
        let unreachable = |problem: String| CallError::Unreachable(format!("{}: {problem}", self.address));
        let config = files.client().map_err(|error| unreachable(error.to_string()))?;
        let name = name_of(&self.address).map_err(CallError::TurnedAway)?;
        let tls = ClientConnection::new(config, name).map_err(|error| unreachable(error.to_string()))?;
        let mut stream = StreamOwned::new(tls, line);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).map_err(|error| self.broken(LineError::Io(error)))?;
        }
        let shown = stream.conn.peer_certificates().and_then(|chain| chain.first());
        check_node(shown, &self.address).map_err(CallError::TurnedAway)?;
        Ok(Box::new(stream))
    }

    /// The error for a failed handshake. The node's refusal of this tool's certificate can arrive after this side
    /// has completed the TLS handshake.
    fn broken(&self, problem: LineError) -> CallError {
        let problem = match problem {
            LineError::Io(error) => match TlsHandshakeError::from(error) {
                TlsHandshakeError::ByUs(refusal) => refusal.reason,
                TlsHandshakeError::ByThem(refusal) => return CallError::TurnedAway(refusal),
                TlsHandshakeError::Io(error) => format!("is it the port of an aioraft node? {error}"),
            },
            LineError::Wire(error) => format!("is it the port of an aioraft node? {error}"),
            LineError::Refused(refusal) => return CallError::TurnedAway(refusal),
            LineError::Outdated => problem.to_string(),
        };
        CallError::Unreachable(format!("{}: {problem}", self.address))
    }

    /// Runs the handshake. Returns the protocol version of the connection.
    fn handshake(&self, line: &mut Channel<'_>) -> Result<u8, LineError> {
        let offer = HandshakeOffer::new(Hello::of_no_node(&self.cluster, self.role()));
        line.write_all(&encode_offer(FrameKind::Hello, &offer)?)?;
        let (header, body) = line.frame(HANDSHAKE_FORMAT, HANDSHAKE_BYTES_MAX)?;
        let offer = decode_answer(header.kind, &body)?.map_err(LineError::Refused)?;
        let version = offer.common_version().map_err(LineError::Refused)?;
        if offer.hello.role != self.role() {
            return Err(LineError::Outdated);
        }
        line.write_all(&encode_confirm())?;
        Ok(version)
    }

    fn role(&self) -> Role {
        match self.ask {
            AdminAsk::Join(_) => Role::Join,
            _ => Role::Admin,
        }
    }
}

/// A connection after its handshake.
pub(super) struct ToolConnection<'a> {
    address: &'a str,
    line: Channel<'a>,
    version: u8,
    asked: u64,
    /// Answers that came while another one was awaited.
    early: VecDeque<Answered>,
}

/// The number of a request, and its answer.
type Answered = (u64, Result<Answer, Problem>);

impl ToolConnection<'_> {
    /// Sends a request, and waits for its answer until the timeout.
    pub fn ask(&mut self, ask: AdminAsk, timeout: Duration) -> Result<Answer, CallError> {
        let number = self.send(ask, timeout)?;
        loop {
            let (answered, answer) = self.read_answer(timeout)?;
            if answered == number {
                return answer.map_err(CallError::Problem);
            }
            self.early.push_back((answered, answer));
        }
    }

    /// Sends a request, and returns its number. The node reads no further request while `admin_in_flight_max` are
    /// unanswered.
    pub fn send(&mut self, ask: AdminAsk, timeout: Duration) -> Result<u64, CallError> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).max(1);
        self.asked += 1;
        let request = AdminRequest { number: self.asked, timeout_ms, ask: Some(ask) };
        let unsent = |error| CallError::Unreachable(format!("{}: {error}", self.address));
        let frame = encode_request(&request).map_err(unsent)?;
        self.wait_for(timeout);
        self.line.write_all(&frame).map_err(|error| self.lost(&error))?;
        Ok(request.number)
    }

    /// Returns the next answer to any request, and the request's number. Waits for it until the timeout.
    pub fn receive(&mut self, timeout: Duration) -> Result<Answered, CallError> {
        match self.early.pop_front() {
            Some(answered) => Ok(answered),
            None => self.read_answer(timeout),
        }
    }

    fn read_answer(&mut self, timeout: Duration) -> Result<Answered, CallError> {
        self.wait_for(timeout);
        let frame = self.line.frame(self.version, RESPONSE_BYTES_MAX);
        let (header, body) = frame.map_err(|error| self.lost(&error))?;
        match header.kind {
            FrameKind::AdminResponse => {}
            FrameKind::Refuse => {
                let refusal = decode_refusal(&body).map_err(|error| self.lost(&error))?;
                return Err(match refusal.code {
                    // A node that serves too many tools refuses this one before it reads a request.
                    crate::transport::RefusalCode::Busy => CallError::TurnedAway(refusal),
                    _ => self.lost(&refusal),
                });
            }
            other => return Err(self.lost(&WireError::Unexpected(other))),
        }
        let response = decode_response(&body).map_err(|error| self.lost(&error))?;
        let answer = match response.answer {
            Some(Answer::Problem(problem)) => Err(Problem { reason: printable(&problem.reason), ..problem }),
            Some(answer) => Ok(answer),
            None => return Err(self.lost(&"only newer versions of aioraft know this answer: upgrade this tool")),
        };
        Ok((response.number, answer))
    }

    /// Sets the deadline of reads and writes: the request's timeout plus [`GRACE`].
    fn wait_for(&mut self, timeout: Duration) {
        let now = Instant::now();
        self.line.until.set(now.checked_add(timeout.saturating_add(GRACE)).unwrap_or(now));
    }

    fn lost(&self, problem: &dyn std::fmt::Display) -> CallError {
        CallError::Lost(format!("{}: no answer came: {problem}", self.address))
    }
}

fn connect(address: &str, until: Instant) -> io::Result<TcpStream> {
    connect_to_any(&address.to_socket_addrs()?.collect::<Vec<_>>(), until)
}

/// Connects to the first of `endpoints` that answers. Each attempt gets an equal share of the time that is left.
fn connect_to_any(endpoints: &[SocketAddr], until: Instant) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for (endpoint, untried) in endpoints.iter().zip((1..=endpoints.len() as u32).rev()) {
        match TcpStream::connect_timeout(endpoint, left(until)? / untried) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                // Detects the loss of the node's machine, even if the request has a long timeout.
                sockets::probe(&SockRef::from(&stream), PROBE)?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The time until the deadline `until`; an error if it has passed.
fn left(until: Instant) -> io::Result<Duration> {
    let left = until.saturating_duration_since(Instant::now());
    match left.is_zero() {
        true => Err(io::Error::new(io::ErrorKind::TimedOut, "it did not answer in time")),
        false => Ok(left),
    }
}

/// A socket whose reads and writes fail after a deadline, or when the call is cancelled.
struct Line<'a> {
    stream: TcpStream,
    until: Rc<Cell<Instant>>,
    is_given_up: &'a AtomicBool,
}

/// Why a frame was not sent or received, or the handshake failed.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("the node's version does not support this tool: upgrade the node")]
    Outdated,
}

trait ReadWrite: Read + Write {}

impl<S: Read + Write> ReadWrite for S {}

/// A [`Line`], with or without TLS.
struct Channel<'a> {
    stream: Box<dyn ReadWrite + 'a>,
    /// The deadline of the [`Line`].
    until: Rc<Cell<Instant>>,
}

impl Channel<'_> {
    fn frame(&mut self, version: u8, body_bytes_max: usize) -> Result<(Header, Vec<u8>), LineError> {
        let mut front = [0; HEADER_LEN];
        self.stream.read_exact(&mut front)?;
        let header = Header::decode_open(&front, version, body_bytes_max)?;
        let Some(header) = header else { return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()) };
        let mut body = vec![0; header.body_len];
        self.stream.read_exact(&mut body)?;
        Ok((header, body))
    }

    /// Writes and flushes `bytes`.
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }
}

impl Line<'_> {
    /// Repeats a read or write until it ends, the deadline has passed, or the call is cancelled.
    fn retry_until_deadline<T>(&mut self, mut attempt: impl FnMut(&mut TcpStream) -> io::Result<T>) -> io::Result<T> {
        loop {
            if self.is_given_up.load(Ordering::Relaxed) {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the call was given up"));
            }
            let slice = left(self.until.get())?.min(CANCEL_CHECK_INTERVAL);
            self.stream.set_read_timeout(Some(slice))?;
            self.stream.set_write_timeout(Some(slice))?;
            match attempt(&mut self.stream) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
                other => return other,
            }
        }
    }
}

impl Read for Line<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.retry_until_deadline(|stream| stream.read(buffer))? {
            0 if !buffer.is_empty() => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed by the other side"))
            }
            count => Ok(count),
        }
    }
}

impl Write for Line<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.retry_until_deadline(|stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn a_silent_address_leaves_time_for_the_others_of_its_name() {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let silent = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        silent.bind(&local.into()).unwrap();
        silent.listen(0).unwrap();
        let silent_at = silent.local_addr().unwrap().as_socket().unwrap();
        // Once its backlog is full, the listener ignores further connection attempts.
        let waiting: Vec<_> =
            std::iter::from_fn(|| TcpStream::connect_timeout(&silent_at, Duration::from_millis(100)).ok()).collect();
        assert!(!waiting.is_empty());
        let answering = TcpListener::bind(local).unwrap();
        let answering_at = answering.local_addr().unwrap();
        let connected = connect_to_any(&[silent_at, answering_at], Instant::now() + Duration::from_secs(2)).unwrap();
        assert_eq!(connected.peer_addr().unwrap(), answering_at);
    }
}
