//! One side of a connection between a client and a node. Messages are collected in frames, which are written at the end
//! of a round: one iteration of the client's or the node's main loop. Received data is returned frame by frame.
//!
//! The caller polls both directions. So writing needs no task, lock or split stream of its own, whether the stream is
//! TCP, TLS or a Unix socket.

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::messages::client::channels::ChannelId;
use crate::messages::client::{FRAME_BYTES_SOFT_MAX, Reply};
use crate::messages::handshake::{Refusal, encode_refusal};
use crate::messages::wire::{FrameKind, HEADER_LEN, Header, WireError, begin, end};
use crate::transport::framing::backlog::Backlog;
use crate::transport::framing::read_buffer::{CLIENT_CAPACITY_MAX, ReadBuffer, free_if_large};

/// The free space in the buffer for the first read.
const READ_BYTES_MIN: usize = 8 << 10;

/// The upper limit of the free space for a read. The space doubles when a read fills it.
const READ_BYTES_MAX: usize = 256 << 10;

/// A stream that carries a connection.
pub trait ClientStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream for S {}

/// One side of a connection after its handshake.
pub struct Duplex {
    stream: Box<dyn ClientStream>,
    version: u8,
    /// The kind of the frames that are written.
    kind: FrameKind,
    /// This round's frames.
    write_buffer: Vec<u8>,
    /// Where the last frame begins, and its channel, if it can still take messages.
    open_frame: Option<(usize, ChannelId)>,
    /// Bytes of earlier rounds that the stream has not accepted yet.
    backlog: Backlog,
    read_buffer: ReadBuffer,
    /// The free space for the next read.
    read_bytes: usize,
}

impl Duplex {
    /// A connection that writes frames of this kind.
    pub fn new(stream: impl ClientStream + 'static, version: u8, kind: FrameKind) -> Self {
        Self {
            stream: Box::new(stream),
            version,
            kind,
            write_buffer: Vec::new(),
            open_frame: None,
            backlog: Backlog::default(),
            read_buffer: ReadBuffer::new(CLIENT_CAPACITY_MAX),
            read_bytes: READ_BYTES_MIN,
        }
    }

    /// Appends a message of a channel to this round's frames.
    pub fn put(&mut self, channel: ChannelId, put: impl FnOnce(&mut Vec<u8>)) {
        if self.open_frame.is_none_or(|(_, open)| open != channel) {
            self.close_frame();
            self.open_frame = Some((begin(&mut self.write_buffer, self.version, self.kind, channel), channel));
        }
        put(&mut self.write_buffer);
        if self.open_frame.is_some_and(|(start, _)| self.write_buffer.len() - start > FRAME_BYTES_SOFT_MAX) {
            self.close_frame();
        }
    }

    /// Appends a [`Reply::Answered`] as a frame of its own, without copying `answer`.
    pub fn put_long_answer(&mut self, channel: ChannelId, call: u64, index: u64, mut answer: Vec<u8>) {
        self.close_frame();
        let buffer = &mut self.write_buffer;
        let start = begin(buffer, self.version, self.kind, channel);
        Reply::Answered { call, index, answer: &[] }.put(buffer);
        // The frame begins with the length of its body, and so far ends with that of the answer.
        let end = buffer.len();
        for (at, length) in [(start, end - start - HEADER_LEN + answer.len()), (end - 4, answer.len())] {
            buffer[at..at + 4].copy_from_slice(&(length as u32).to_le_bytes());
        }
        self.backlog.push(buffer, 0);
        self.backlog.push(&mut answer, 0);
    }

    /// Appends a whole frame to this round's frames.
    pub fn put_frame(&mut self, kind: FrameKind, channel: ChannelId, body: &[u8]) {
        self.close_frame();
        self.open_frame = Some((begin(&mut self.write_buffer, self.version, kind, channel), channel));
        self.write_buffer.extend_from_slice(body);
        self.close_frame();
    }

    /// Whether this round has any frames.
    pub fn has_new_frames(&self) -> bool {
        !self.write_buffer.is_empty()
    }

    /// Completes the last frame: the next message starts a new one.
    fn close_frame(&mut self) {
        if let Some((start, _)) = self.open_frame.take() {
            // The caller of `put` limits the size of a message.
            let _ = end(&mut self.write_buffer, start, u32::MAX as usize);
        }
    }

    /// Bytes of earlier rounds that the stream has not taken yet.
    pub fn backlog_bytes(&self) -> usize {
        self.backlog.bytes()
    }

    /// Bytes that the stream has not taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.backlog.bytes() + self.write_buffer.len()
    }

    /// Writes as much of this round's frames as the stream accepts without waiting. Returns `false` if data is left for
    /// [`Self::poll_write`].
    ///
    /// # Errors
    /// The connection has ended.
    pub fn flush(&mut self) -> io::Result<bool> {
        match self.poll_write(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(written) => written.map(|()| true),
            Poll::Pending => Ok(false),
        }
    }

    /// Ready when all messages are written.
    pub fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close_frame();
        let mut written = 0;
        while let Some(front) = Some(self.backlog.front()).filter(|front| !front.is_empty()) {
            match Pin::new(&mut self.stream).poll_write(context, front)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(count) => self.backlog.advance(count),
                Poll::Pending => {
                    self.backlog.push(&mut self.write_buffer, 0);
                    return Poll::Pending;
                }
            }
        }
        while let Some(rest) = self.write_buffer.get(written..).filter(|rest| !rest.is_empty()) {
            match Pin::new(&mut self.stream).poll_write(context, rest)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(count) => written += count,
                Poll::Pending => {
                    self.backlog.push(&mut self.write_buffer, written);
                    return Poll::Pending;
                }
            }
        }
        self.write_buffer.clear();
        free_if_large(&mut self.write_buffer, CLIENT_CAPACITY_MAX);
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Reads what has arrived. Returns the number of bytes, 0 at the end of the stream. [`Self::next_frame`] returns
    /// the frames.
    pub fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.read_buffer.make_room(self.read_bytes);
        let buffer = &mut self.read_buffer.bytes;
        let free_bytes = buffer.capacity() - buffer.len();
        let polled = pin!(self.stream.read_buf(buffer)).poll(context);
        if matches!(&polled, Poll::Ready(Ok(count)) if *count == free_bytes) {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        }
        polled
    }

    /// The next whole frame: its header and its body.
    ///
    /// # Errors
    /// The data is not a frame, or its body is longer than `body_bytes_max`.
    pub fn next_frame(&mut self, body_bytes_max: usize) -> Result<Option<(Header, &[u8])>, WireError> {
        self.read_buffer.next_frame(self.version, body_bytes_max)
    }

    /// Whether a part of a frame has arrived, after [`Self::next_frame`] has returned all whole ones.
    pub fn has_partial_frame(&self) -> bool {
        self.read_buffer.has_rest()
    }

    /// Announces the end of the stream.
    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    /// Appends a Refuse frame, with the reason why this side closes the connection.
    pub fn refuse(&mut self, refusal: &Refusal) {
        self.close_frame();
        self.write_buffer.extend_from_slice(&encode_refusal(refusal));
    }

    /// Announces the end of the stream. Ready when the other side has closed. If there is unread input, closing first
    /// would reset the connection, and the other side might lose the last frames.
    pub fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.poll_shutdown(context)?.is_pending() {
            return Poll::Pending;
        }
        loop {
            self.read_buffer.bytes.clear();
            match self.poll_read(context)? {
                Poll::Ready(0) => return Poll::Ready(Ok(())),
                Poll::Ready(_) => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}
