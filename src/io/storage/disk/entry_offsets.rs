//! The offset of each entry in the log's files. raft-engine knows that too, but does not expose it.
//!
//! The entries of a batch share one block with one checksum, and raft-engine reads the whole block for any of them. If
//! 400 groups share it, it is read 400 times (defect 12). So entries get a checksum of their own here, in memory, and
//! are read one by one. Blocks that the main log has to itself are left to raft-engine, which caches one block.
//!
//! The places come from the bytes of the batches: when they are written, and when the log is opened.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::num::NonZeroU64;
use std::ops::{Range, RangeInclusive};

use super::batch_items::{BatchItems, HEADER_LEN, Item, batch_len};
use super::directory::FileQueue;
use super::retention;
use crate::ids::{GroupId, MAIN_LOG};
use crate::storage::{GroupState, MAX_GROUP};

/// Entries that are left to raft-engine share a [`Place`] until it has this many bytes.
const SHARED_PLACE_BYTES: u32 = 4 << 10;

/// A file of the log. Files with older data are less: those of the rewrite queue come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileKey(u64);

impl FileKey {
    pub fn new(queue: FileQueue, number: u64) -> Self {
        Self(u64::from(queue == FileQueue::Append) << 63 | number)
    }
}

/// Where one entry is; or, without an offset, which file has some consecutive entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    /// The index of the entry, or of the last one.
    pub index: u64,
    pub file: FileKey,
    pub offset: Option<NonZeroU64>,
    pub bytes: u32,
    pub checksum: u32,
}

/// The places of one group's entries, without a gap.
#[derive(Default)]
struct GroupPlaces {
    /// The index before the first entry.
    truncated: u64,
    places: VecDeque<Place>,
    bytes: u64,
}

impl GroupPlaces {
    fn last_index(&self) -> u64 {
        self.places.back().map_or(self.truncated, |place| place.index)
    }

    /// Prepares for entries that follow the index `last`.
    fn continue_after(&mut self, last: u64) {
        if last <= self.truncated || last > self.last_index() {
            *self = Self { truncated: last, ..Self::default() };
        } else if last < self.last_index() {
            let kept = self.places.partition_point(|place| place.index < last) + 1;
            self.bytes -= self.places.drain(kept..).map(|place| u64::from(place.bytes)).sum::<u64>();
            self.places.back_mut().into_iter().for_each(|place| place.index = last);
        }
    }

    fn compact_through(&mut self, index: u64) {
        let gone = self.places.partition_point(|place| place.index <= index);
        self.bytes -= self.places.drain(..gone).map(|place| u64::from(place.bytes)).sum::<u64>();
        self.truncated = self.truncated.max(index);
        self.places.shrink_to(2 * self.places.len());
    }

    fn push(&mut self, place: Place) {
        self.bytes += u64::from(place.bytes);
        match self.places.back_mut().filter(|last| last.offset.or(place.offset).is_none() && last.file == place.file) {
            Some(last) if last.bytes.saturating_add(place.bytes) <= SHARED_PLACE_BYTES => {
                (last.index, last.bytes) = (place.index, last.bytes + place.bytes);
            }
            _ => self.places.push_back(place),
        }
    }
}

/// The places of the entries of all groups.
#[derive(Default)]
pub(super) struct Places(BTreeMap<GroupId, GroupPlaces>);

impl Places {
    /// Adds a batch that was just written at this offset.
    pub fn add_written(&mut self, file: FileKey, offset: u64, batch: &[u8]) -> io::Result<()> {
        self.add(file, offset, batch, |_| true).map(drop)
    }

    /// Adds the batches in these bytes of a file. Damaged entries are left to raft-engine, which reports them if they
    /// are ever read. Returns the sequence numbers of the first and the last batch, if any has one.
    pub fn add_file(
        &mut self,
        key: FileKey,
        file: &File,
        Range { mut start, end }: Range<u64>,
    ) -> io::Result<Option<RangeInclusive<u64>>> {
        let mut sequences: Option<RangeInclusive<u64>> = None;
        let mut reader = BufReader::with_capacity(1 << 16, file);
        let mut batch = Vec::new();
        reader.seek(SeekFrom::Start(start))?;
        while start < end {
            batch.resize(HEADER_LEN, 0);
            reader.read_exact(&mut batch)?;
            let len = batch_len(&batch).filter(|len| (HEADER_LEN as u64..=end - start).contains(len));
            batch.resize(len.and_then(|len| usize::try_from(len).ok()).ok_or_else(invalid_batch)?, 0);
            reader.read_exact(&mut batch[HEADER_LEN..])?;
            if let Some(last) = self.add(key, start, &batch, |batch| batch.is_intact())? {
                sequences = Some(sequences.map_or(last, |earlier| *earlier.start())..=last);
            }
            start += batch.len() as u64;
        }
        Ok(sequences)
    }

    /// Adds one batch, and returns its sequence number.
    fn add(
        &mut self,
        file: FileKey,
        offset: u64,
        batch: &[u8],
        is_intact: fn(&BatchItems) -> bool,
    ) -> io::Result<Option<u64>> {
        let batch = BatchItems::parse(batch).ok_or_else(invalid_batch)?;
        let items = || batch.items.iter().filter(|(group, _)| *group <= MAX_GROUP);
        let has_others = items().any(|(group, item)| *group != MAIN_LOG && matches!(item, Item::Entries { .. }));
        let block = (has_others && is_intact(&batch)).then_some(batch.block);
        for (group, item) in items() {
            let places = self.0.entry(*group).or_default();
            match item {
                Item::Clean => drop(self.0.remove(group)),
                Item::Compact { below } => places.compact_through(below.saturating_sub(1)),
                Item::Entries { first, numbers } => {
                    places.continue_after(first - 1);
                    for (number, at) in batch.entries[numbers.clone()].iter().enumerate() {
                        let data = block.and_then(|block| block.get(at.start as usize..at.end as usize));
                        places.push(Place {
                            index: first + number as u64,
                            file,
                            offset: data.and(NonZeroU64::new(offset + HEADER_LEN as u64 + u64::from(at.start))),
                            bytes: at.end - at.start,
                            checksum: data.map_or(0, crc32fast::hash),
                        });
                    }
                }
            }
        }
        Ok(batch.sequence)
    }

    /// Keeps the entries that raft-engine has recovered. If a crash has interrupted a rewrite by an earlier release,
    /// the places of a group may be incomplete. Its entries are then left to raft-engine, and count as the oldest.
    pub fn fit_to(&mut self, groups: &BTreeMap<GroupId, GroupState>) {
        self.0.retain(|group, _| groups.contains_key(group));
        for (group, state) in groups {
            let places = self.0.entry(*group).or_default();
            let (truncated, _) = retention::start_of(state);
            places.compact_through(truncated);
            if (places.truncated, places.last_index()) != (truncated, state.last_index) {
                let bytes = u32::try_from(places.bytes).unwrap_or(u32::MAX);
                *places = GroupPlaces { truncated, ..GroupPlaces::default() };
                if truncated < state.last_index {
                    places.push(Place { index: state.last_index, bytes, ..Place::default() });
                }
            }
        }
    }

    /// The places of a group's entries from the index `low` on; none if that entry is not in the log.
    pub fn starting_at(&self, group: GroupId, low: u64) -> impl Iterator<Item = Place> + '_ {
        let found = self.0.get(&group).filter(|found| low > found.truncated).into_iter();
        found.flat_map(move |it| it.places.range(it.places.partition_point(|place| place.index < low)..).copied())
    }

    /// The oldest file with an entry of this group, and the bytes of all its entries; `None` if it has none.
    pub fn extent(&self, group: GroupId) -> Option<(FileKey, u64)> {
        self.0.get(&group).and_then(|found| Some((found.places.front()?.file, found.bytes)))
    }

    /// As [`Self::extent`], without the entries through the index `truncated`, which the log only retains.
    pub fn extent_after(&self, group: GroupId, truncated: u64) -> Option<(FileKey, u64)> {
        if self.0.get(&group)?.truncated >= truncated {
            return self.extent(group);
        }
        let mut places = self.starting_at(group, truncated.saturating_add(1)).peekable();
        Some((places.peek()?.file, places.map(|place| u64::from(place.bytes)).sum()))
    }

    /// The index of a group's last entry in this file or an older one; `None` if it has none there.
    pub fn last_index_through(&self, group: GroupId, file: FileKey) -> Option<u64> {
        let places = &self.0.get(&group)?.places;
        places.get(places.partition_point(|place| place.file <= file).checked_sub(1)?).map(|place| place.index)
    }
}

fn invalid_batch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a batch of the log cannot be parsed")
}
