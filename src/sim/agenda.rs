//! The schedule of a run: what happens next, and when.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::clock::Time;
use super::world::ScheduledEvent;

/// Bits for an index into `waiting`: fewer than 2^24 events wait at the same time.
const PLACE_BITS: u32 = 24;

/// The scheduled events. Those with the same time take place in the order in which they were added.
#[derive(Default)]
pub struct Agenda {
    /// Time, order and index into `waiting`, all in one number, because a heap compares and moves its elements often.
    due: BinaryHeap<Reverse<u128>>,
    waiting: Vec<Option<ScheduledEvent>>,
    free: Vec<usize>,
    order: u64,
}

impl Agenda {
    /// Schedules an event.
    pub fn add(&mut self, at: Time, what: ScheduledEvent) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.waiting.push(None);
            self.waiting.len() - 1
        });
        self.waiting[place] = Some(what);
        self.order += 1;
        self.due.push(Reverse(u128::from(at) << 64 | u128::from(self.order) << PLACE_BITS | place as u128));
    }

    /// Removes the next event, and returns it with its time.
    pub fn next(&mut self) -> Option<(Time, ScheduledEvent)> {
        let Reverse(next) = self.due.pop()?;
        let place = next as usize & ((1 << PLACE_BITS) - 1);
        self.free.push(place);
        self.waiting[place].take().map(|what| ((next >> 64) as Time, what))
    }
}
