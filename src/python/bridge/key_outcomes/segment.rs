//! `Segment`: a run of records, in the encoding that snapshots and the journal store.
//!
//! A record has these fields. All integers are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 16 | digest of the key |
//! | 8 | qualified index of the key's first command |
//! | 8 | cluster time at which the key expires |
//! | 16 | digest of the request; zeros if the command had none |
//! | 4 | twice the length of the outcome, plus 1 if `apply` has accepted the command |
//! | any | the result or the exception, as a client gets it; empty if it is not kept |

use std::sync::Arc;

use crate::state::command::RequestDigest;

/// The bytes of a record without its outcome.
const HEADER_BYTES: usize = 52;

/// A segment is full at this many records, or at [`BYTES_MAX`]. That keeps sorting, copying and rewriting it short.
const RECORDS_MAX: usize = 4096;
pub const BYTES_MAX: usize = 2 << 20;

/// What became of the first command with an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The digest of the key.
    pub key: u128,
    /// The qualified index of the command.
    pub index: u64,
    /// The cluster time at which the key expires.
    pub expiry_ns: u64,
    /// Zeros if the command had none.
    pub request: RequestDigest,
    /// Whether `apply` has returned, and not raised.
    pub is_accepted: bool,
    /// The encoded result or exception; empty if it is not kept.
    pub outcome: &'a [u8],
}

impl<'a> Record<'a> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.key.to_le_bytes());
        bytes.extend_from_slice(&self.index.to_le_bytes());
        bytes.extend_from_slice(&self.expiry_ns.to_le_bytes());
        bytes.extend_from_slice(&self.request);
        bytes.extend_from_slice(&(2 * self.outcome.len() as u32 + u32::from(self.is_accepted)).to_le_bytes());
        bytes.extend_from_slice(self.outcome);
    }

    /// Reads the record at the start of `bytes`, and returns it with the rest; `None` if it is incomplete.
    fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (key, rest) = bytes.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (expiry_ns, rest) = rest.split_first_chunk()?;
        let (request, rest) = rest.split_first_chunk()?;
        let (length_and_verdict, rest) = rest.split_first_chunk()?;
        let length_and_verdict = u32::from_le_bytes(*length_and_verdict);
        let (outcome, rest) = rest.split_at_checked(length_and_verdict as usize / 2)?;
        let record = Self {
            key: u128::from_le_bytes(*key),
            index: u64::from_le_bytes(*index),
            expiry_ns: u64::from_le_bytes(*expiry_ns),
            request: *request,
            is_accepted: length_and_verdict % 2 == 1,
            outcome,
        };
        Some((record, rest))
    }
}

/// Reads the complete records at the start of `bytes`.
pub fn decode_records(mut bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let record;
        (record, bytes) = Record::decode(bytes)?;
        Some(record)
    })
}

/// Where a record is. Only retries look for one, so this is all the index that a segment has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// The low bits of the key's digest.
    key_bits: u32,
    offset: u32,
}

/// Records that were added one after the other. They expire together, with the last of their keys.
#[derive(Debug, Default)]
pub struct Segment {
    /// A snapshot that is being written shares these.
    bytes: Arc<Vec<u8>>,
    positions: Vec<Position>,
    /// Whether it takes no more records, and `positions` is sorted.
    is_sealed: bool,
    last_expiry_ns: u64,
}

impl Segment {
    /// A sealed segment with these records.
    pub fn sealed<'a>(records: impl IntoIterator<Item = Record<'a>>) -> Self {
        let mut segment = Self::default();
        for record in records {
            segment.push(&record);
        }
        segment.seal();
        segment
    }

    /// Adds a record. The segment must not be sealed.
    pub fn push(&mut self, record: &Record<'_>) {
        self.positions.push(Position { key_bits: record.key as u32, offset: self.bytes.len() as u32 });
        record.encode(Arc::make_mut(&mut self.bytes));
        self.last_expiry_ns = self.last_expiry_ns.max(record.expiry_ns);
    }

    /// Whether it is time to seal it.
    pub fn is_full(&self) -> bool {
        self.positions.len() >= RECORDS_MAX || self.bytes.len() >= BYTES_MAX
    }

    /// Prepares it for lookups, and frees its spare capacity.
    pub fn seal(&mut self) {
        self.positions.sort_unstable();
        self.positions.shrink_to_fit();
        Arc::make_mut(&mut self.bytes).shrink_to_fit();
        self.is_sealed = true;
    }

    /// A sealed copy whose records have their verdicts, but no results or exceptions.
    pub fn without_outcomes(&self) -> Self {
        Self::sealed(decode_records(&self.bytes).map(|record| Record { outcome: &[], ..record }))
    }

    /// The records of this key, in the order in which they were added.
    pub fn records_of(&self, key: u128) -> impl Iterator<Item = Record<'_>> {
        let key_bits = key as u32;
        let mut candidates = self.positions.as_slice();
        if self.is_sealed {
            candidates = &candidates[candidates.partition_point(|position| position.key_bits < key_bits)..];
            candidates = &candidates[..candidates.partition_point(|position| position.key_bits == key_bits)];
        }
        let matching = candidates.iter().filter(move |position| position.key_bits == key_bits);
        let records =
            matching.filter_map(|position| decode_records(self.bytes.get(position.offset as usize..)?).next());
        records.filter(move |record| record.key == key)
    }

    /// The encoded records.
    pub fn bytes(&self) -> &Arc<Vec<u8>> {
        &self.bytes
    }

    /// The number of records.
    pub fn record_count(&self) -> usize {
        self.positions.len()
    }

    /// The size of the results and exceptions.
    pub fn outcome_bytes(&self) -> usize {
        self.bytes.len() - self.positions.len() * HEADER_BYTES
    }

    /// The cluster time at which its last key expires.
    pub fn last_expiry_ns(&self) -> u64 {
        self.last_expiry_ns
    }
}
