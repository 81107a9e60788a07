//! A model of every machine's log, from what its engine appended and what its node found on the disk each time it
//! started.

use std::collections::BTreeMap;

use raft::eraftpb::Entry;

use super::event::MachineEvent;
use crate::engine::BOOTSTRAP;
use crate::world::network::MachineId;
use crate::world::trace::{hash_of, hash_pair};

/// One entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainedEntry {
    /// The entry's term.
    pub term: u64,
    /// A hash of this entry and all before it.
    pub chain: u64,
}

/// The hash of a new log, which begins after [`BOOTSTRAP`].
const EMPTY_LOG_HASH: u64 = 0;

#[derive(Debug)]
struct Log {
    /// The last entry before the log's beginning: its index, term and hash.
    begin: (u64, ChainedEntry),
    chained_entries: Vec<ChainedEntry>,
}

/// The logs of all machines.
#[derive(Debug, Default)]
pub struct Logs {
    machines: BTreeMap<MachineId, Log>,
    /// The hash that was last seen at each (index, term). A log that begins there after compaction continues from this
    /// hash.
    seen: BTreeMap<(u64, u64), u64>,
}

impl Logs {
    /// Updates the logs from an event.
    pub fn on_event(&mut self, machine: MachineId, event: &MachineEvent) {
        match event {
            MachineEvent::Started { begin, log, .. } => {
                self.begin(machine, *begin);
                self.append(machine, log);
            }
            MachineEvent::Installed { begin } => self.begin(machine, *begin),
            MachineEvent::Appended { entries, .. } => self.append(machine, entries),
            _ => {}
        }
    }

    /// Replaces the machine's log by an empty one that begins after this (index, term).
    fn begin(&mut self, machine: MachineId, begin: (u64, u64)) {
        let (index, term) = begin;
        let known = if begin == BOOTSTRAP { Some(EMPTY_LOG_HASH) } else { self.seen.get(&begin).copied() };
        // If no machine ever had this entry, a unique hash ensures that nothing after it matches.
        let chain = known.unwrap_or_else(|| hash_pair(index, hash_pair(term, machine as u64)));
        self.machines
            .insert(machine, Log { begin: (index, ChainedEntry { term, chain }), chained_entries: Vec::new() });
    }

    /// Adds entries to the machine's log. Each replaces the entries from its index on.
    fn append(&mut self, machine: MachineId, entries: &[Entry]) {
        let Some(log) = self.machines.get_mut(&machine) else { return };
        for entry in entries {
            let at = entry.index.saturating_sub(log.begin.0 + 1) as usize;
            log.chained_entries.truncate(at);
            let before = log.chained_entries.last().map_or(log.begin.1.chain, |chained| chained.chain);
            let content =
                hash_pair(hash_of(&entry.data), hash_pair(entry.entry_type as u64, hash_pair(entry.term, entry.index)));
            let chained = ChainedEntry { term: entry.term, chain: hash_pair(before, content) };
            self.seen.insert((entry.index, entry.term), chained.chain);
            log.chained_entries.push(chained);
        }
    }

    /// The entry at this index.
    pub fn at(&self, machine: MachineId, index: u64) -> Option<ChainedEntry> {
        let log = self.machines.get(&machine)?;
        match index.checked_sub(log.begin.0 + 1) {
            Some(at) => log.chained_entries.get(at as usize).copied(),
            None => (index == log.begin.0).then_some(log.begin.1),
        }
    }

    /// The index after which the log begins.
    pub fn begin_index(&self, machine: MachineId) -> u64 {
        self.machines.get(&machine).map_or(BOOTSTRAP.0, |log| log.begin.0)
    }

    /// The last index.
    pub fn last_index(&self, machine: MachineId) -> u64 {
        self.machines.get(&machine).map_or(BOOTSTRAP.0, |log| log.begin.0 + log.chained_entries.len() as u64)
    }
}
