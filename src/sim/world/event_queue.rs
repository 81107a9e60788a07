//! The schedule of a run: what happens next, and when.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::ScheduledEvent;
use super::clock::Time;

/// Bits for an index into `slots`: fewer than 2^24 events wait at the same time.
const SLOT_BITS: u32 = 24;

/// The scheduled events. Those with the same time take place in the order in which they were added.
#[derive(Default)]
pub struct EventQueue {
    /// For each event: its time, its sequence number (`order`) and its index into `slots`. They are packed into one
    /// number, because a heap compares and moves its elements often.
    heap: BinaryHeap<Reverse<u128>>,
    slots: Vec<Option<ScheduledEvent>>,
    free_slots: Vec<usize>,
    order: u64,
}

impl EventQueue {
    /// Schedules an event.
    pub fn add(&mut self, at: Time, event: ScheduledEvent) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.order += 1;
        self.heap.push(Reverse(u128::from(at) << 64 | u128::from(self.order) << SLOT_BITS | slot as u128));
    }

    /// The time of the next event.
    pub fn next_time(&self) -> Option<Time> {
        self.heap.peek().map(|Reverse(next)| (next >> 64) as Time)
    }

    /// Removes the next event, and returns it with its time.
    pub fn next(&mut self) -> Option<(Time, ScheduledEvent)> {
        let Reverse(next) = self.heap.pop()?;
        let slot = next as usize & ((1 << SLOT_BITS) - 1);
        self.free_slots.push(slot);
        self.slots[slot].take().map(|event| ((next >> 64) as Time, event))
    }
}
