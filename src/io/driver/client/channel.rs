//! A client's share of a connection: one of its [channels](crate::messages::client::channels).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::connection::SharedConnection;
use crate::client::{Connection, LinkEvent};
use crate::messages::client::channels::{ChannelId, WINDOW_BYTES};
use crate::messages::client::{ClientRequest, FRAME_BYTES_SOFT_MAX};

/// The bodies of the frames between a client and the task of its connection.
#[derive(Default)]
pub struct ChannelQueues {
    unsent: VecDeque<Vec<u8>>,
    unsent_bytes: usize,
    /// The bytes that were sent, and for which the node has given no credit yet.
    uncredited_bytes: usize,
    awaits_turn: bool,
    pub received: VecDeque<Vec<u8>>,
    /// Whether the client has sent its last frame.
    pub is_closed: bool,
    /// Why the node has ended the channel.
    pub end_reason: Option<String>,
    client: Option<Waker>,
}

impl ChannelQueues {
    pub fn push(&mut self, frame: Vec<u8>) {
        self.unsent_bytes += frame.len();
        self.unsent.push_back(frame);
        // The client is running, and polls before it waits again.
        self.client = None;
    }

    /// Whether the channel must join the line of those that may send a frame.
    pub fn ask_for_turn(&mut self) -> bool {
        !self.unsent.is_empty() && self.has_credit() && !std::mem::replace(&mut self.awaits_turn, true)
    }

    /// The frame to send in this turn.
    pub fn take_turn(&mut self) -> Option<Vec<u8>> {
        self.awaits_turn = false;
        let frame = self.unsent.pop_front()?;
        self.unsent_bytes -= frame.len();
        self.uncredited_bytes += frame.len();
        self.wake();
        Some(frame)
    }

    pub fn add_credit(&mut self, bytes: usize) {
        self.uncredited_bytes = self.uncredited_bytes.saturating_sub(bytes);
    }

    fn has_credit(&self) -> bool {
        self.uncredited_bytes < WINDOW_BYTES
    }

    /// Wakes the client.
    pub fn wake(&mut self) {
        self.client.take().into_iter().for_each(Waker::wake);
    }
}

/// The client's end of a channel. Dropping it closes the channel.
pub struct Channel {
    connection: Rc<RefCell<SharedConnection>>,
    id: ChannelId,
    /// This round's frames, and their size.
    frames: Vec<Vec<u8>>,
    frame_bytes: usize,
    /// The bytes that waited for their turn at the last flush or poll.
    queued_bytes: usize,
    /// [`SharedConnection::congestion`] at the last poll.
    congestion: u64,
    /// The frame that the client is handling.
    answers: Option<Vec<u8>>,
}

impl Channel {
    /// Opens a channel on a connection that has not ended.
    pub fn open(connection: Rc<RefCell<SharedConnection>>, is_of_group: bool) -> Self {
        let id = connection.borrow_mut().open_channel(is_of_group);
        let congestion = connection.borrow().congestion;
        Self { connection, id, frames: Vec::new(), frame_bytes: 0, queued_bytes: 0, congestion, answers: None }
    }

    /// Returns whether data has moved that may hold up a heartbeat. The event is ready when all unsent bytes have left,
    /// or if `may_read` and answers have arrived.
    pub fn poll(&mut self, may_read: bool, context: &Context<'_>) -> (bool, Poll<LinkEvent>) {
        self.queue_frames();
        let connection = &mut *self.connection.borrow_mut();
        let is_congested = std::mem::replace(&mut self.congestion, connection.congestion) != connection.congestion
            || connection.is_stalled();
        let end_reason = connection.end_reason().cloned();
        let Some(queues) = connection.channels.get_mut(&self.id) else { return (false, Poll::Pending) };
        let has_written = queues.unsent_bytes < std::mem::replace(&mut self.queued_bytes, queues.unsent_bytes);
        let polled = match queues.end_reason.clone().or(end_reason) {
            _ if may_read && !queues.received.is_empty() => Poll::Ready(LinkEvent::Received),
            Some(reason) if queues.received.is_empty() => Poll::Ready(LinkEvent::Ended(reason)),
            _ if has_written && queues.unsent.is_empty() => Poll::Ready(LinkEvent::Written),
            _ => {
                queues.client = Some(context.waker().clone());
                Poll::Pending
            }
        };
        (has_written || is_congested, polled)
    }

    /// Sends the unsent bytes, and waits until the node has read them.
    pub async fn disconnect(mut self) {
        poll_fn(|context| {
            loop {
                let (_, polled) = self.poll(true, context);
                if self.queued_bytes == 0 {
                    self.connection.borrow_mut().send_goodbye(self.id);
                }
                match std::task::ready!(polled) {
                    LinkEvent::Ended(_) => return Poll::Ready(()),
                    LinkEvent::Received | LinkEvent::Written => drop(self.next_answers()),
                }
            }
        })
        .await;
    }

    fn queue_frames(&mut self) {
        if !self.frames.is_empty() {
            let mut connection = self.connection.borrow_mut();
            connection.send(self.id, self.frames.drain(..));
            self.queued_bytes = connection.channels.get(&self.id).map_or(0, |queues| queues.unsent_bytes);
            self.frame_bytes = 0;
        }
    }
}

impl Connection for Channel {
    fn put(&mut self, request: &ClientRequest<'_>) {
        let bytes = request.size();
        if self.frames.last().is_none_or(|frame| frame.len() + bytes > FRAME_BYTES_SOFT_MAX) {
            self.frames.push(Vec::with_capacity(bytes));
        }
        if let Some(frame) = self.frames.last_mut() {
            let before = frame.len();
            request.put(frame);
            self.frame_bytes += frame.len() - before;
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.frame_bytes + self.queued_bytes
    }

    fn flush(&mut self) -> Result<bool, String> {
        self.queue_frames();
        Ok(self.queued_bytes == 0)
    }

    fn next_answers(&mut self) -> Result<Option<&[u8]>, String> {
        self.answers = self.connection.borrow_mut().receive(self.id);
        Ok(self.answers.as_deref())
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        if let Ok(mut connection) = self.connection.try_borrow_mut() {
            connection.close_channel(self.id);
        }
    }
}
