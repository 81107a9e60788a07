//! The queue of what the network reports to the driver, the loop that runs a node on its own thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use raft::eraftpb::Message;
use tokio::sync::Notify;

use crate::engine::{GroupId, NodeId};
use crate::messages::NetworkEvent;

/// The queue between the network's tasks and the driver, on one thread. Cloning gives another handle to it.
#[derive(Clone)]
pub struct Events(Rc<EventQueue>);

struct EventQueue {
    events: RefCell<Vec<NetworkEvent>>,
    /// Memory of the queued frames.
    bytes: Cell<usize>,
    driver: Arc<Notify>,
    drained: Notify,
}

impl Events {
    /// An empty queue; `driver` is notified of every event.
    pub fn new(driver: Arc<Notify>) -> Self {
        Self(Rc::new(EventQueue { events: RefCell::default(), bytes: Cell::new(0), driver, drained: Notify::new() }))
    }

    /// Moves all events into `into`, in order, and lets waiting readers continue.
    pub fn take(&self, into: &mut Vec<NetworkEvent>) {
        into.clear();
        std::mem::swap(&mut *self.0.events.borrow_mut(), into);
        if self.0.bytes.replace(0) > 0 {
            self.0.drained.notify_waiters();
        }
    }

    /// Whether no event is queued.
    pub fn is_empty(&self) -> bool {
        self.0.events.borrow().is_empty()
    }

    /// Memory of the queued frames.
    pub fn unread_bytes(&self) -> usize {
        self.0.bytes.get()
    }

    pub(super) fn push(&self, event: NetworkEvent, bytes: usize) {
        self.0.events.borrow_mut().push(event);
        self.record_push(bytes);
    }

    /// Adds Raft messages. If the last event contains messages of the same peer and group, the new ones are appended
    /// to that event, so that the driver handles all of them as one batch.
    pub(super) fn push_raft(&self, peer: NodeId, new_group: GroupId, mut new_messages: Vec<Message>, bytes: usize) {
        match self.0.events.borrow_mut().last_mut() {
            Some(NetworkEvent::Raft { from, group, messages }) if *from == peer && *group == new_group => {
                messages.append(&mut new_messages);
            }
            _ => {}
        }
        if new_messages.is_empty() {
            self.record_push(bytes);
        } else {
            self.push(NetworkEvent::Raft { from: peer, group: new_group, messages: new_messages }, bytes);
        }
    }

    /// Waits until at most `bytes_max` bytes are queued.
    pub(super) async fn wait_for_capacity(&self, bytes_max: usize) {
        while self.0.bytes.get() > bytes_max {
            // No other task runs between the check and the wait: all run on this thread.
            self.0.drained.notified().await;
        }
    }

    fn record_push(&self, bytes: usize) {
        self.0.bytes.set(self.0.bytes.get().saturating_add(bytes));
        self.0.driver.notify_one();
    }
}
