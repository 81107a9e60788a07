//! The format of records in the log:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | format version, [`VERSION`] |
//! | 1 | 8 | group id, little-endian |
//! | 9 | .. | payload |
//!
//! raft-engine stores the group, too. The record repeats it, so that a record of another group is detected.

use std::path::Path;

use prost::Message;
use raft::eraftpb::HardState;

use crate::ids::GroupId;
use crate::storage::{GroupState, StorageError, TermRun};

/// A record's key and value in raft-engine.
pub(super) type Record = (Vec<u8>, Vec<u8>);

/// The format version that this build writes.
pub(super) const VERSION: u8 = 1;

/// Key of the log's bounds: the index and term of the entry before its first one, and its last index.
pub(super) const BOUNDS: &[u8] = b"b";
/// Key of the term runs: the first index of each term in the log. They are stored so that opening a log decodes no
/// entries.
pub(super) const TERMS: &[u8] = b"t";
/// Key of the hard state and of the index of the last configuration change. The two share a record because every
/// version of aioraft rewrites this record with each batch of entries. So after a downgrade, a version that does not
/// know the index field drops it, and cannot leave an outdated index behind.
pub(super) const HARD_STATE: &[u8] = b"h";
/// Key of the sequence number of the last batch (one atomic write to the log).
pub(super) const SEQUENCE: &[u8] = b"s";
/// The first byte of the keys of all other records: those whose keys and values the log's caller chooses.
const CALLER_RECORD_PREFIX: u8 = b'r';

const HEADER_LEN: usize = 9;

/// The stored key of a caller's record.
pub(super) fn record_key(key: &[u8]) -> Vec<u8> {
    let mut full = Vec::with_capacity(key.len() + 1);
    full.push(CALLER_RECORD_PREFIX);
    full.extend_from_slice(key);
    full
}

/// Seals a payload: puts the version and the group in front of it.
pub(super) fn seal(group: GroupId, payload: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(HEADER_LEN + payload.len());
    record.push(VERSION);
    record.extend_from_slice(&group.to_le_bytes());
    record.extend_from_slice(payload);
    record
}

/// Checks the version and the group, and returns the payload.
pub(super) fn unseal<'a>(log_dir: &Path, group: GroupId, record: &'a [u8]) -> Result<&'a [u8], StorageError> {
    match record.split_first() {
        Some((&VERSION, rest)) if rest.get(..8) == Some(&group.to_le_bytes()[..]) => Ok(&record[HEADER_LEN..]),
        Some((&VERSION, _)) | None => Err(StorageError::damaged(
            log_dir,
            format!("a record of group {group} is short or belongs to another group"),
        )),
        Some((&found, _)) => Err(StorageError::newer_format(log_dir, found, VERSION)),
    }
}

/// The bounds of a group's log, sealed.
pub(super) fn encode_bounds(group: GroupId, state: &GroupState) -> Vec<u8> {
    seal(group, &encode_words([state.truncated.0, state.truncated.1, state.last_index]))
}

/// The term runs of a group, sealed.
pub(super) fn encode_terms(group: GroupId, state: &GroupState) -> Vec<u8> {
    seal(group, &encode_words(state.terms.iter().flat_map(|run| [run.first_index, run.term])))
}

/// The payload of [`HARD_STATE`]: the fields of raft-rs' hard state, and one of our own.
#[derive(prost::Message)]
struct HardStateRecord {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    vote: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
    /// The index of the last configuration change. Builds that do not know this field omit it.
    #[prost(uint64, optional, tag = "15")]
    last_change: Option<u64>,
}

/// The hard state of a group, sealed.
pub(super) fn encode_hard_state(group: GroupId, state: &GroupState) -> Vec<u8> {
    let HardState { term, vote, commit } = state.hard_state;
    let record = HardStateRecord { term, vote, commit, last_change: Some(state.last_conf_change) };
    seal(group, &record.encode_to_vec())
}

/// A single number, sealed.
pub(super) fn encode_number(group: GroupId, number: u64) -> Vec<u8> {
    seal(group, &number.to_le_bytes())
}

/// Reads a single sealed number.
pub(super) fn read_number(log_dir: &Path, group: GroupId, record: &[u8]) -> Result<u64, StorageError> {
    match read_words(unseal(log_dir, group, record)?).as_deref() {
        Some([number]) => Ok(*number),
        _ => Err(StorageError::damaged(log_dir, "a number in the log does not have eight bytes")),
    }
}

/// Reads the state of a group from its records.
pub(super) fn read_group(log_dir: &Path, group: GroupId, records: &[Record]) -> Result<GroupState, StorageError> {
    let damaged = |what: &str| StorageError::damaged(log_dir, format!("the {what} of group {group} cannot be read"));
    let mut state = GroupState::default();
    let mut has_bounds = false;
    let mut last_change = None;
    for (key, record) in records {
        let payload = unseal(log_dir, group, record)?;
        match key.as_slice() {
            BOUNDS => match read_words(payload).as_deref() {
                Some([index, term, last]) if index <= last => {
                    state.truncated = (*index, *term);
                    state.last_index = *last;
                    has_bounds = true;
                }
                _ => return Err(damaged("bounds")),
            },
            TERMS => {
                let words = read_words(payload).ok_or_else(|| damaged("terms"))?;
                let (runs, []) = words.as_chunks() else { return Err(damaged("terms")) };
                state.terms = runs.iter().map(|&[first_index, term]| TermRun { first_index, term }).collect();
            }
            HARD_STATE => {
                let record = HardStateRecord::decode(payload).map_err(|_| damaged("hard state"))?;
                let HardStateRecord { term, vote, commit, .. } = record;
                (state.hard_state, last_change) = (HardState { term, vote, commit }, record.last_change);
            }
            [CALLER_RECORD_PREFIX, key @ ..] => {
                state.records.insert(key.to_vec(), payload.to_vec());
            }
            _ => return Err(StorageError::damaged(log_dir, format!("group {group} has a record of an unknown kind"))),
        }
    }
    if !has_bounds {
        return Err(StorageError::damaged(log_dir, format!("the record of the bounds of group {group} is missing")));
    }
    // If the index is unknown, any entry may be a configuration change.
    state.last_conf_change = last_change.unwrap_or(state.last_index);
    state.trim_terms();
    let first = state.truncated.0.saturating_add(1);
    let is_sorted = state.terms.windows(2).all(|pair| pair[0].first_index < pair[1].first_index);
    let covers_log = state.last_index < first
        || (state.terms.first().is_some_and(|run| run.first_index == first)
            && state.terms.last().is_some_and(|run| run.first_index <= state.last_index));
    if !is_sorted || !covers_log {
        return Err(damaged("terms"));
    }
    Ok(state)
}

/// All records of a group, with their keys.
pub(super) fn encode_group(group: GroupId, state: &GroupState) -> Vec<Record> {
    let mut all = vec![
        (BOUNDS.to_vec(), encode_bounds(group, state)),
        (TERMS.to_vec(), encode_terms(group, state)),
        (HARD_STATE.to_vec(), encode_hard_state(group, state)),
    ];
    all.extend(state.records.iter().map(|(key, value)| (record_key(key), seal(group, value))));
    all
}

/// The most bytes that [`encode_group`] takes in a batch.
pub(super) fn group_bytes(state: &GroupState) -> u64 {
    /// The header of a record, and raft-engine's group, type and lengths.
    const FRAME_LEN: usize = HEADER_LEN + 18;
    const BOUNDS_AND_HARD_STATE_LEN: usize = 24 + 44;
    let others = state.records.iter().map(|(key, value)| FRAME_LEN + key.len() + value.len()).sum::<usize>();
    (3 * FRAME_LEN + BOUNDS_AND_HARD_STATE_LEN + 16 * state.terms.len() + others) as u64
}

fn encode_words(words: impl IntoIterator<Item = u64>) -> Vec<u8> {
    words.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn read_words(bytes: &[u8]) -> Option<Vec<u64>> {
    let (words, []) = bytes.as_chunks() else { return None };
    Some(words.iter().copied().map(u64::from_le_bytes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> GroupState {
        GroupState {
            hard_state: HardState { term: 4, vote: 2, commit: 9 },
            truncated: (5, 3),
            last_index: 11,
            terms: vec![TermRun { first_index: 6, term: 3 }, TermRun { first_index: 9, term: 4 }],
            last_conf_change: 7,
            records: [(b"name".to_vec(), b"value".to_vec()), (Vec::new(), Vec::new())].into(),
        }
    }

    #[test]
    fn a_group_survives_the_round_trip() {
        let log_dir = Path::new("log");
        assert_eq!(read_group(log_dir, 7, &encode_group(7, &sample())).unwrap(), sample());
    }

    #[test]
    fn the_hard_state_record_is_compatible_with_builds_that_omit_the_last_conf_change() {
        let (log_dir, mut records) = (Path::new("log"), encode_group(7, &sample()));
        let at = records.iter().position(|(key, _)| key == HARD_STATE).unwrap();
        let ours = HardState::decode(unseal(log_dir, 7, &records[at].1).unwrap()).unwrap();
        assert_eq!(ours, sample().hard_state);
        records[at].1 = seal(7, &sample().hard_state.encode_to_vec());
        let read = read_group(log_dir, 7, &records).unwrap();
        assert_eq!(read, GroupState { last_conf_change: 11, ..sample() }, "any entry may be a conf change");
    }

    #[test]
    fn records_that_are_short_foreign_or_newer_are_refused() {
        let log_dir = Path::new("log");
        for at in 0..encode_group(7, &sample()).len() {
            let mut foreign = encode_group(7, &sample());
            foreign[at].1[1] = 8;
            let error = read_group(log_dir, 7, &foreign).unwrap_err();
            assert!(matches!(error, StorageError::Damaged { .. }), "{error}");

            let mut newer = encode_group(7, &sample());
            newer[at].1[0] = 2;
            let error = read_group(log_dir, 7, &newer).unwrap_err();
            assert!(matches!(error, StorageError::NewerFormat { found: 2, supported: 1, .. }), "{error}");
        }
        for missing in 0..2 {
            let mut incomplete = encode_group(7, &sample());
            incomplete.remove(missing);
            assert!(read_group(log_dir, 7, &incomplete).is_err(), "{missing}");
            let mut short = encode_group(7, &sample());
            short[missing].1.pop();
            assert!(read_group(log_dir, 7, &short).is_err(), "{missing}");
        }
    }

    #[test]
    fn compacted_term_runs_in_an_older_record_are_trimmed() {
        let mut state = sample();
        state.terms.insert(0, TermRun { first_index: 2, term: 1 });
        state.terms[1].first_index = 4;
        let read = read_group(Path::new("log"), 7, &encode_group(7, &state)).unwrap();
        assert_eq!(read.terms, sample().terms);
    }
}
