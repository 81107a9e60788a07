//! Parses what a batch of raft-engine does to the entries of each group. `torn_batch.rs` describes a batch.
//!
//! Its items are a count, and for each a group and a type. All numbers are varints.
//!
//! | type | content |
//! |---|---|
//! | 1, entries | their count, the first index, and where each ends in the batch's block of entries |
//! | 2, a command | 1 to remove the group; or 2 and an index, to remove the entries below it |
//! | 3, a record | 1, a key and a value; or 2 and a key. Each has its length in front |

use std::ops::Range;

use super::{SEQUENCE_GROUP, records};
use crate::ids::GroupId;

/// The length of a batch's header, after which its block of entries begins.
pub(super) const HEADER_LEN: usize = 16;

/// A change of one group's entries.
pub(super) enum Item {
    /// Entries that replace those from the index `first` on. `numbers` are their positions among the batch's entries.
    Entries {
        first: u64,
        numbers: Range<usize>,
    },
    Compact {
        below: u64,
    },
    Clean,
}

/// A parsed batch.
pub(super) struct BatchItems<'a> {
    pub items: Vec<(GroupId, Item)>,
    /// Where each entry is in `block`.
    pub entries: Vec<Range<u32>>,
    /// The entries, and then their checksum. Empty if they are compressed, which aioraft does not do.
    pub block: &'a [u8],
    /// Its sequence number. Batches that raft-engine writes by itself may have none.
    pub sequence: Option<u64>,
}

/// The length of the batch that has this header.
pub(super) fn batch_len(header: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*header.first_chunk()?) >> 8)
}

impl<'a> BatchItems<'a> {
    /// `None` if these bytes are not a batch.
    pub fn parse(batch: &'a [u8]) -> Option<Self> {
        let items_offset = usize::try_from(u64::from_be_bytes(*batch.get(8..)?.first_chunk()?)).ok()?;
        let block = if *batch.get(7)? == 0 { batch.get(HEADER_LEN..items_offset)? } else { &[] };
        let rest = &mut batch.get(items_offset..)?;
        let mut items = Vec::new();
        let mut entries = Vec::new();
        let mut end = 0;
        let mut sequence = None;
        for _ in 0..number(rest)? {
            let group = number(rest)?;
            match (number(rest)?, number(rest)?) {
                (1, 0) => {}
                (1, count) => {
                    let first = number(rest)?;
                    let before = entries.len();
                    first.checked_sub(1)?.checked_add(count)?;
                    entries.reserve(rest.len().min(usize::try_from(count).ok()?));
                    for _ in 0..count {
                        let start = end;
                        end = u32::try_from(number(rest)?).ok().filter(|end| *end >= start)?;
                        entries.push(start..end);
                    }
                    items.push((group, Item::Entries { first, numbers: before..entries.len() }));
                }
                (2, 1) => items.push((group, Item::Clean)),
                (2, 2) => items.push((group, Item::Compact { below: number(rest)? })),
                (3, 1) => {
                    let key = take_bytes(rest)?;
                    let value = take_bytes(rest)?;
                    if group == SEQUENCE_GROUP && key == records::SEQUENCE {
                        sequence = value.last_chunk().copied().map(u64::from_le_bytes);
                    }
                }
                (3, 2) => take_bytes(rest).map(drop)?,
                _ => return None,
            }
        }
        Some(Self { items, entries, block, sequence })
    }

    /// Whether the block matches its checksum.
    pub fn is_intact(&self) -> bool {
        self.block.split_last_chunk().is_some_and(|(data, sum)| crc32fast::hash(data) == u32::from_le_bytes(*sum))
    }
}

fn number(rest: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(rest).ok()
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(number(rest)?).ok()?;
    let (bytes, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some(bytes)
}
