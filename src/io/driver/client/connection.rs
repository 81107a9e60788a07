//! A process's connection to a node. It carries the [channels](crate::messages::client::channels) of all clients on
//! this thread, and has a task that reads and writes its socket.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future as _, poll_fn};
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::channel::ChannelQueues;
use crate::client::{HEARTBEATS_PER_TIMEOUT, ReachedNode};
use crate::messages::client::channels::{ChannelId, NO_CHANNEL, decode_credit};
use crate::messages::client::{ANSWERS_BYTES_MAX, FRAME_BYTES_SOFT_MAX};
use crate::messages::handshake::decode_refusal;
use crate::messages::wire::{FrameKind, WireError, printable};
use crate::system::panics::supervised;
use crate::transport::client::duplex::Duplex;

/// The socket is not read while the clients have yet to take this many bytes. They stop taking answers only if the
/// event loop, which they all share, is far behind.
const UNREAD_BYTES_MAX: usize = 4 << 20;

/// A connection that groups have used stays open for this many pings after its last channel. Otherwise each group that
/// the node redirects would cost a handshake.
const UNUSED_PINGS_MAX: u32 = 6;

/// A connection after its handshake.
pub struct SharedConnection {
    pub reached: ReachedNode,
    /// The socket, or why the connection has ended.
    duplex: Result<Duplex, String>,
    pub channels: BTreeMap<ChannelId, ChannelQueues>,
    /// How many channels were opened.
    opened: u64,
    /// The channels that have a frame to send. They take turns, so that a busy one delays no other for long.
    turns: VecDeque<ChannelId>,
    unread_bytes: usize,
    /// Grows while data is in flight that holds up what follows it. The silence of a channel means nothing then.
    pub congestion: u64,
    /// Once a group has used the connection: its idle clients send no heartbeats, so the connection checks the node.
    pings: Option<Pings>,
    silence_timeout: Duration,
    task: Option<Waker>,
}

struct Pings {
    next_at: Instant,
    /// How many were sent since the node's last sign of life, and since the connection last had a channel.
    unanswered: u32,
    unused: u32,
}

impl SharedConnection {
    /// Starts the connection's task. The caller must open a channel before it awaits anything.
    pub fn start(reached: ReachedNode, duplex: Duplex, silence_timeout: Duration) -> Rc<RefCell<Self>> {
        let connection = Rc::new(RefCell::new(Self {
            reached,
            duplex: Ok(duplex),
            channels: BTreeMap::new(),
            opened: 0,
            turns: VecDeque::new(),
            unread_bytes: 0,
            congestion: 0,
            pings: None,
            silence_timeout,
            task: None,
        }));
        tokio::task::spawn_local(supervised(run(Rc::clone(&connection))));
        connection
    }

    /// Why the connection has ended, if it has.
    pub fn end_reason(&self) -> Option<&String> {
        self.duplex.as_ref().err()
    }

    pub fn open_channel(&mut self, is_of_group: bool) -> ChannelId {
        self.opened += 1;
        let id = self.opened;
        self.channels.insert(id, ChannelQueues::default());
        if is_of_group {
            self.pings.get_or_insert_with(|| Pings { next_at: Instant::now(), unanswered: 0, unused: 0 }).unused = 0;
        }
        id
    }

    /// Closes a channel. Frames that still wait for their turn are lost.
    pub fn close_channel(&mut self, id: ChannelId) {
        self.send_goodbye(id);
        let unread = self.channels.remove(&id).into_iter().flat_map(|channel| channel.received);
        self.unread_bytes -= unread.map(|frame| frame.len()).sum::<usize>();
        self.wake_task();
    }

    /// Sends a channel's last frame. The node then ends the channel.
    pub fn send_goodbye(&mut self, id: ChannelId) {
        let Ok(duplex) = &mut self.duplex else { return };
        let Some(channel) = self.channels.get_mut(&id) else { return };
        if !std::mem::replace(&mut channel.is_closed, true) {
            duplex.put_frame(FrameKind::Goodbye, id, &[]);
        }
        self.wake_task();
    }

    /// Queues the bodies of frames. The task writes those of all channels together.
    pub fn send(&mut self, id: ChannelId, frames: impl Iterator<Item = Vec<u8>>) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        frames.for_each(|frame| channel.push(frame));
        self.turns.extend(channel.ask_for_turn().then_some(id));
        self.take_turns();
        self.wake_task();
    }

    /// Takes the body of a channel's next frame of answers.
    pub fn receive(&mut self, id: ChannelId) -> Option<Vec<u8>> {
        let frame = self.channels.get_mut(&id)?.received.pop_front()?;
        if self.is_stalled() {
            self.wake_task();
        }
        self.unread_bytes -= frame.len();
        Some(frame)
    }

    /// Whether the socket is not read.
    pub fn is_stalled(&self) -> bool {
        self.unread_bytes >= UNREAD_BYTES_MAX
    }

    fn wake_task(&mut self) {
        self.task.take().into_iter().for_each(Waker::wake);
    }

    /// Moves frames of the channels to the socket's buffer, while that is short.
    fn take_turns(&mut self) {
        let Ok(duplex) = &mut self.duplex else { return };
        while duplex.unsent_bytes() < FRAME_BYTES_SOFT_MAX {
            let Some(id) = self.turns.pop_front() else { return };
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            if let Some(frame) = channel.take_turn() {
                duplex.put_frame(FrameKind::ClientRequest, id, &frame);
            }
            self.turns.extend(channel.ask_for_turn().then_some(id));
        }
    }

    /// Does the task's work. Returns when the next ping is due.
    ///
    /// # Errors
    /// Why the connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<Option<Instant>, String> {
        self.task = Some(context.waker().clone());
        self.read(context)?;
        self.ping_if_due()?;
        self.write(context).map_err(|error| reason_of(&error))?;
        match self.channels.is_empty() && self.pings.as_ref().is_none_or(|pings| pings.unused > UNUSED_PINGS_MAX) {
            true => Err("the connection was not used any more".to_owned()),
            false => Ok(self.pings.as_ref().map(|pings| pings.next_at)),
        }
    }

    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            self.take_turns();
            let Ok(duplex) = &mut self.duplex else { return Ok(()) };
            let was_blocked = duplex.backlog_bytes() > 0;
            let unsent_bytes = duplex.unsent_bytes();
            let is_written = duplex.poll_write(context)?.is_ready();
            if was_blocked && duplex.unsent_bytes() < unsent_bytes {
                self.congestion += 1;
                self.record_sign_of_life();
            }
            if !is_written || self.turns.is_empty() {
                return Ok(());
            }
        }
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<(), String> {
        while !self.is_stalled() {
            let Ok(duplex) = &mut self.duplex else { return Ok(()) };
            match duplex.poll_read(context).map_err(|error| reason_of(&error))? {
                Poll::Pending => return Ok(()),
                Poll::Ready(0) => return Err("it closed the connection".to_owned()),
                Poll::Ready(_) => self.handle_frames()?,
            }
            self.record_sign_of_life();
        }
        // The answer to a ping cannot be read now.
        self.record_sign_of_life();
        Ok(())
    }

    fn handle_frames(&mut self) -> Result<(), String> {
        let Ok(duplex) = &mut self.duplex else { return Ok(()) };
        while let Some((header, body)) = duplex.next_frame(ANSWERS_BYTES_MAX).map_err(|error| error.to_string())? {
            let id = header.group;
            match (header.kind, self.channels.get_mut(&id)) {
                (FrameKind::ClientAnswer, Some(channel)) => {
                    self.unread_bytes += body.len();
                    channel.received.push_back(body.to_vec());
                    channel.wake();
                }
                (FrameKind::ClientCredit, Some(channel)) => {
                    channel.add_credit(decode_credit(body).map_err(|error| error.to_string())?);
                    self.turns.extend(channel.ask_for_turn().then_some(id));
                }
                (FrameKind::Goodbye, _) if id == NO_CHANNEL => return Err("it is closing its connections".to_owned()),
                (FrameKind::Goodbye, Some(channel)) => {
                    let reason = printable(&String::from_utf8_lossy(body));
                    channel.end_reason = Some(format!("it refuses this client: {reason}"));
                    channel.wake();
                }
                (FrameKind::Refuse, _) => {
                    let refusal = decode_refusal(body).map_err(|error| error.to_string())?;
                    return Err(format!("it refuses this client: {refusal}"));
                }
                (FrameKind::ClientAnswer | FrameKind::ClientCredit | FrameKind::Goodbye | FrameKind::Alive, _) => {}
                (other, _) => return Err(WireError::Unexpected(other).to_string()),
            }
        }
        self.congestion += u64::from(duplex.has_partial_frame());
        Ok(())
    }

    fn record_sign_of_life(&mut self) {
        if let Some(pings) = &mut self.pings {
            pings.unanswered = 0;
        }
    }

    fn ping_if_due(&mut self) -> Result<(), String> {
        let Ok(duplex) = &mut self.duplex else { return Ok(()) };
        let Some(pings) = &mut self.pings else { return Ok(()) };
        let now = Instant::now();
        let timeout = self.silence_timeout;
        if now < pings.next_at {
            return Ok(());
        }
        if pings.unanswered >= HEARTBEATS_PER_TIMEOUT {
            return Err(format!("it has sent nothing for {timeout:?}"));
        }
        pings.next_at = now + timeout / HEARTBEATS_PER_TIMEOUT;
        pings.unanswered += 1;
        pings.unused += u32::from(self.channels.is_empty());
        duplex.put_frame(FrameKind::Alive, NO_CHANNEL, &[]);
        Ok(())
    }
}

/// The task of a connection.
async fn run(connection: Rc<RefCell<SharedConnection>>) {
    let mut timer = pin!(sleep_until(Instant::now()));
    let reason = poll_fn(|context| {
        loop {
            match connection.borrow_mut().poll(context) {
                Err(reason) => return Poll::Ready(reason),
                Ok(None) => return Poll::Pending,
                Ok(Some(at)) if at != timer.deadline() => timer.as_mut().reset(at),
                Ok(Some(_)) => {}
            }
            std::task::ready!(timer.as_mut().poll(context));
        }
    })
    .await;
    let mut connection = connection.borrow_mut();
    connection.duplex = Err(reason);
    connection.channels.values_mut().for_each(ChannelQueues::wake);
}

fn reason_of(error: &io::Error) -> String {
    format!("the connection broke: {error}")
}
