//! The node's end of the [channels](crate::messages::client::channels) of a client's connection. The driver knows each
//! channel as a connection with a number of its own.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use tokio::time::Instant;

use super::{CLOSING_REASON, ClientEnd, ServedClient};
use crate::app_channel::measures::Limit;
use crate::messages::NetworkEvent;
use crate::messages::client::channels::{ChannelId, NO_CHANNEL, encode_credit};
use crate::messages::client::{Reply, Requests};
use crate::messages::handshake::{EXIT_WAIT, Refusal, RefusalCode};
use crate::messages::wire::{FrameKind, WireError};
use crate::transport::client::pending::{Load, PendingRequests};
use crate::transport::peer::peers::Peers;

/// The most channels of a connection: several for each group that a cluster can have.
const CHANNELS_MAX: usize = 1 << 16;

/// The node stops reading from a connection that has as much pending as this many full channels.
const FULL_CHANNELS_MAX: usize = 16;

/// The channels of one connection.
pub struct Channels {
    /// `None` for a channel that the node has ended: the client's frames are ignored until its Goodbye.
    by_id: BTreeMap<ChannelId, Option<Channel>>,
    /// The sum over all channels.
    load: Load,
    /// With this many pending requests, a channel is full.
    requests_max: usize,
    /// The numbers of the channels that the client has closed lately, and when. Its process may be exiting (rule L3).
    closed: VecDeque<(u64, Instant)>,
}

struct Channel {
    number: u64,
    pending: PendingRequests,
}

impl Channels {
    /// For the connection with this number.
    pub fn new(number: u64, requests_max: usize) -> Self {
        let by_id = BTreeMap::from([(NO_CHANNEL, Some(Channel { number, pending: PendingRequests::default() }))]);
        Self { by_id, load: Load::default(), requests_max: requests_max.max(1), closed: VecDeque::new() }
    }

    /// The numbers of the open channels.
    pub fn numbers(&self) -> impl Iterator<Item = u64> + '_ {
        self.by_id.values().flatten().map(|channel| channel.number)
    }

    /// The numbers of the channels whose sessions end if the client's process exits now.
    pub fn recent_numbers(&self) -> impl Iterator<Item = u64> + '_ {
        self.numbers().chain(self.closed.iter().map(|(number, _)| *number))
    }

    /// Whether the client uses several channels.
    pub fn are_several(&self) -> bool {
        self.by_id.range(NO_CHANNEL + 1..).nth(1).is_some()
    }

    /// Whether the node must stop reading from the connection.
    pub fn are_full(&self) -> bool {
        let without_credit = self.by_id.get(&NO_CHANNEL).and_then(Option::as_ref);
        without_credit.is_some_and(|channel| channel.pending.load().fills(1, self.requests_max))
            || self.load.fills(FULL_CHANNELS_MAX, self.requests_max)
    }

    /// Calls `change` with an open channel. Also returns the credit that is due then.
    fn update<T>(&mut self, id: ChannelId, change: impl FnOnce(&mut Channel) -> T) -> Option<(T, Option<usize>)> {
        let channel = self.by_id.get_mut(&id)?.as_mut()?;
        let before = channel.pending.load();
        let result = change(channel);
        self.load = self.load.with_change(before, channel.pending.load());
        let credit = channel.pending.take_credit(self.requests_max);
        Some((result, if id == NO_CHANNEL { None } else { credit }))
    }

    /// Ends an open channel, and returns its number.
    fn end(&mut self, id: ChannelId) -> Option<u64> {
        let Channel { number, pending } = self.by_id.get_mut(&id)?.take()?;
        self.load = self.load.with_change(pending.load(), Load::default());
        Some(number)
    }
}

/// A frame about a channel, which the node sends.
type Notice = (FrameKind, ChannelId, Vec<u8>);

impl ServedClient {
    /// Handles the frames that have arrived.
    pub(super) fn handle_frames(self: &Rc<Self>, peers: &Peers) -> Result<(), ClientEnd> {
        let limit = peers.options.client_frame_bytes_max;
        let mut notices = Vec::new();
        let mut duplex = self.duplex.borrow_mut();
        while let Some((header, body)) = duplex.next_frame(limit).inspect_err(|error| record_limit(peers, error))? {
            match (header.kind, header.group) {
                (FrameKind::ClientRequest, id) => {
                    notices.extend(self.open_channel(peers, id)?);
                    notices.extend(self.handle_requests(peers, id, body)?);
                }
                (FrameKind::Goodbye, NO_CHANNEL) | (FrameKind::Refuse, _) => {
                    return Err(ClientEnd::Closed("it has closed the connection".into()));
                }
                (FrameKind::Goodbye, id) => {
                    self.handle_goodbye(peers, id);
                    notices.push((FrameKind::Goodbye, id, Vec::new()));
                }
                (FrameKind::Alive, _) => notices.push((FrameKind::Alive, NO_CHANNEL, Vec::new())),
                (other, _) => return Err(WireError::Unexpected(other).into()),
            }
        }
        notices.iter().for_each(|(kind, id, body)| duplex.put_frame(*kind, *id, body));
        drop(duplex);
        if !notices.is_empty() {
            self.flush(peers);
        }
        Ok(())
    }

    /// Opens a channel, unless it is known.
    fn open_channel(self: &Rc<Self>, peers: &Peers, id: ChannelId) -> Result<Option<Notice>, ClientEnd> {
        let clients = &peers.services.clients;
        let by_id = &mut self.channels.borrow_mut().by_id;
        if by_id.contains_key(&id) {
            return Ok(None);
        }
        if by_id.len() >= CHANNELS_MAX {
            let reason =
                format!("the client has opened groups {CHANNELS_MAX} times: close those that it does not need");
            return Err(ClientEnd::Refused(Refusal::new(RefusalCode::Busy, reason)));
        }
        if clients.is_redirecting.get() {
            by_id.insert(id, None);
            return Ok(Some((FrameKind::Goodbye, id, CLOSING_REASON.into())));
        }
        let number = clients.next_number();
        by_id.insert(id, Some(Channel { number, pending: PendingRequests::default() }));
        clients.channels.borrow_mut().insert(number, (Rc::clone(self), id));
        Ok(None)
    }

    fn handle_requests(&self, peers: &Peers, id: ChannelId, body: &[u8]) -> Result<Option<Notice>, WireError> {
        let updated = self.channels.borrow_mut().update(id, |Channel { number, pending }| {
            pending.count_requests(body, peers.options.client_frame_bytes_max).map(|()| (*number, pending.load()))
        });
        let Some((counted, credit)) = updated else { return Ok(None) };
        let (connection, load) = counted.inspect_err(|error| record_limit(peers, error))?;
        if load.requests >= peers.options.client_in_flight_max {
            peers.limits.record_refusal(Limit::ClientCalls);
        }
        if !body.is_empty() {
            let mut requests = Requests::default();
            requests.append(body);
            peers.events.push(NetworkEvent::ClientRequests { connection, requests }, body.len());
        }
        Ok(credit.map(|bytes| (FrameKind::ClientCredit, id, encode_credit(bytes).into())))
    }

    fn handle_goodbye(&self, peers: &Peers, id: ChannelId) {
        let number = self.end_channel(peers, id);
        let Channels { by_id, closed, .. } = &mut *self.channels.borrow_mut();
        by_id.remove(&id);
        if let Some(number) = number
            && self.process.is_some()
        {
            let now = Instant::now();
            closed.drain(..closed.partition_point(|(_, at)| *at + EXIT_WAIT < now));
            closed.push_back((number, now));
        }
    }

    /// Ends a channel, and sends the reason. The other channels go on.
    pub(super) fn refuse_channel(&self, peers: &Peers, id: ChannelId, refusal: &Refusal) {
        peers.log_client_refusal(self.source, refusal);
        self.end_channel(peers, id);
        self.duplex.borrow_mut().put_frame(FrameKind::Goodbye, id, refusal.reason.as_bytes());
        self.flush(peers);
    }

    fn end_channel(&self, peers: &Peers, id: ChannelId) -> Option<u64> {
        let connection = self.channels.borrow_mut().end(id)?;
        peers.services.clients.channels.borrow_mut().remove(&connection);
        peers.events.push(NetworkEvent::ClientDisconnected { connection }, 0);
        self.answered.notify_one();
        Some(connection)
    }

    /// Records that the answered request is no longer pending. Returns `false` if the client has cancelled the call.
    pub(super) fn count_answer(&self, id: ChannelId, answer: &Reply<'_>) -> bool {
        let updated = self.channels.borrow_mut().update(id, |channel| channel.pending.count_answer(answer));
        let Some((is_awaited, credit)) = updated else { return false };
        if let Some(bytes) = credit {
            self.duplex.borrow_mut().put_frame(FrameKind::ClientCredit, id, &encode_credit(bytes));
        }
        self.answered.notify_one();
        is_awaited
    }
}

fn record_limit(peers: &Peers, error: &WireError) {
    if error.is_too_large() {
        peers.limits.record_refusal(Limit::FrameBytes);
    }
}
