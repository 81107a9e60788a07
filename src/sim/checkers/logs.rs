//! A model of every machine's log, from what its engine appended and what its starts found on the disk.

use std::collections::BTreeMap;

use raft::eraftpb::Entry;

use crate::engine::BOOTSTRAP;
use crate::sim::event::MachineEvent;
use crate::sim::network::MachineId;
use crate::sim::trace::{hash_of, mixed};

/// One entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainedEntry {
    /// The entry's term.
    pub term: u64,
    /// A hash of this entry and all before it.
    pub chain: u64,
}

/// The hash of a new log, which begins after [`BOOTSTRAP`].
const NOTHING: u64 = 0;

#[derive(Debug)]
struct Log {
    /// The last entry before the log's beginning: its index, term and hash.
    begin: (u64, ChainedEntry),
    links: Vec<ChainedEntry>,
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
    pub fn see(&mut self, machine: MachineId, event: &MachineEvent) {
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

    fn begin(&mut self, machine: MachineId, begin: (u64, u64)) {
        let (index, term) = begin;
        let known = if begin == BOOTSTRAP { Some(NOTHING) } else { self.seen.get(&begin).copied() };
        // If no machine ever had this entry, a unique hash ensures that nothing after it matches.
        let chain = known.unwrap_or_else(|| mixed(index, mixed(term, machine as u64)));
        self.machines.insert(machine, Log { begin: (index, ChainedEntry { term, chain }), links: Vec::new() });
    }

    fn append(&mut self, machine: MachineId, entries: &[Entry]) {
        let Some(log) = self.machines.get_mut(&machine) else { return };
        for entry in entries {
            let at = entry.index.saturating_sub(log.begin.0 + 1) as usize;
            log.links.truncate(at);
            let before = log.links.last().map_or(log.begin.1.chain, |link| link.chain);
            let content = mixed(hash_of(&entry.data), mixed(entry.entry_type as u64, mixed(entry.term, entry.index)));
            let link = ChainedEntry { term: entry.term, chain: mixed(before, content) };
            self.seen.insert((entry.index, entry.term), link.chain);
            log.links.push(link);
        }
    }

    /// The entry at this index.
    pub fn at(&self, machine: MachineId, index: u64) -> Option<ChainedEntry> {
        let log = self.machines.get(&machine)?;
        match index.checked_sub(log.begin.0 + 1) {
            Some(at) => log.links.get(at as usize).copied(),
            None => (index == log.begin.0).then_some(log.begin.1),
        }
    }

    /// The index after which the log begins.
    pub fn first(&self, machine: MachineId) -> u64 {
        self.machines.get(&machine).map_or(BOOTSTRAP.0, |log| log.begin.0)
    }

    /// The last index.
    pub fn last(&self, machine: MachineId) -> u64 {
        self.machines.get(&machine).map_or(BOOTSTRAP.0, |log| log.begin.0 + log.links.len() as u64)
    }
}
