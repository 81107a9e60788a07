//! Abandoned commands: those whose calls ended while they were in flight. The disks still have to write them, so they
//! use the budget.
//!
//! The *budget* limits the bytes of commands that a node has in flight.

use std::collections::BTreeMap;

use super::backpressure::RequestTimes;

#[derive(Debug, Default)]
pub(super) struct Abandoned {
    /// The size and the times of each command, by its number.
    commands: BTreeMap<u64, (usize, RequestTimes)>,
    bytes: usize,
}

impl Abandoned {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an abandoned command. `bytes` is 0 for an urgent one, which uses no budget and is left out.
    pub fn insert(&mut self, number: u64, bytes: usize, times: RequestTimes) {
        if bytes > 0 && self.commands.insert(number, (bytes, times)).is_none() {
            self.bytes += bytes;
        }
    }

    /// The leader has refused the command with this number, so no disk writes it, and it frees its bytes.
    pub fn take_refused(&mut self, number: u64) {
        self.bytes -= self.commands.remove(&number).map_or(0, |(bytes, _)| bytes);
    }

    /// The command with this number was applied. Returns its size and times if it was given up. Those with lower
    /// numbers were sent before it, so they are no longer in flight either.
    pub fn take_applied(&mut self, number: u64) -> Option<(usize, RequestTimes)> {
        let mut applied = None;
        while let Some(first) = self.commands.first_entry().filter(|first| *first.key() <= number) {
            let (first_number, command) = first.remove_entry();
            self.bytes -= command.0;
            applied = (first_number == number).then_some(command);
        }
        applied
    }
}
