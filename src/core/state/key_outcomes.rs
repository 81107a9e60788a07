//! Where a snapshot has the outcomes of the commands with an idempotency key (rule S6).
//!
//! Only the application knows them, so it appends them to the engine's encoded state, as further fields of the same
//! Protobuf message. Each field is a *segment*: a run of records, which only the application reads. A release that
//! does not know the field ignores it.

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

/// The tag of [`KeyOutcomes::segments`].
const TAG: u32 = 101;

/// The outcomes in one snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyOutcomes {
    /// The segments, oldest first.
    #[prost(bytes = "vec", repeated, tag = "101")]
    pub segments: Vec<Vec<u8>>,
}

impl KeyOutcomes {
    /// The outcomes in the snapshot with this encoded state, whose own fields the engine has checked.
    pub fn of_snapshot(meta: &[u8]) -> Self {
        Self::decode(meta).unwrap_or_default()
    }

    /// The bytes that precede a segment of this length. With them, a segment is appended without being copied first.
    pub fn segment_prefix(segment_bytes: usize) -> Vec<u8> {
        let mut prefix = Vec::new();
        encode_key(TAG, WireType::LengthDelimited, &mut prefix);
        encode_varint(segment_bytes as u64, &mut prefix);
        prefix
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_with_their_prefixes_are_the_encoded_message() {
        let segments = vec![vec![1; 300], vec![2; 5]];
        let prefixed = segments.iter().flat_map(|it| [KeyOutcomes::segment_prefix(it.len()), it.clone()].concat());
        assert_eq!(prefixed.collect::<Vec<_>>(), KeyOutcomes { segments }.encode_to_vec());
    }
}
