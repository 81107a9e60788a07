//! The frames on a snapshot's connection. [`crate::transport::snapshots`] describes their order.
//!
//! | frame | body |
//! |---|---|
//! | SnapshotBegin | CRC-32 of the rest; the Raft message, preceded by its length |
//! | SnapshotOffset | an offset |
//! | SnapshotData | CRC-32 of the rest; an offset; bytes of the file |
//! | SnapshotWait, SnapshotDone | empty |
//!
//! These checksums detect damage early, so that the transfer can resume from there on a new connection. At the end, the
//! receiver checks the checksum of the whole file, which is part of the file's name.

use prost::Message as _;
use raft::eraftpb::{Message, MessageType, SnapshotMetadata};

use crate::engine::GroupId;
use crate::messages::wire::checked::{put_checksum, reserve_checksum, verify_checksum};
use crate::messages::wire::{
    self, Fields, FrameKind, PROTOCOL_VERSION, WireError, decode_message, frame, put_string, short_frame,
};
use crate::storage::snapshot::SnapshotName;

/// Asks the receiver of a snapshot to dial the sender ([`crate::transport::snapshots`]). It is sent as the body of a
/// Formation frame, a kind that otherwise carries data about the cluster's bootstrap. It is a Protobuf message with
/// only the field 15, which older builds ignore.
pub const DIAL_REQUEST: &[u8] = &[15 << 3, 1];

/// The largest body of a SnapshotBegin frame.
pub const BEGIN_BYTES_MAX: usize = 64 << 10;

/// The limit for the memory of the decoded message of a SnapshotBegin frame.
const BEGIN_WEIGHT_MAX: usize = 2 << 20;

/// The maximum number of a file's bytes in one frame. A link that transfers this much within
/// [`crate::transport::NetworkOptions::silence_timeout`] is fast enough for snapshots.
pub const PIECE_BYTES_MAX: usize = 128 << 10;

/// The length of the checksum and the offset, which precede the file's bytes in a SnapshotData frame.
pub const PIECE_HEADER_LEN: usize = 12;

/// The content of a SnapshotBegin frame.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotAnnouncement {
    /// The snapshot's Raft message. Its data is the file's name.
    pub message: Message,
    /// The file.
    pub name: SnapshotName,
}

impl SnapshotAnnouncement {
    /// Checks the message for a snapshot of `group`.
    ///
    /// # Errors
    /// The message is not for a snapshot, or contradicts itself.
    pub fn new(group: GroupId, message: Message) -> Result<Self, String> {
        if message.msg_type != MessageType::MsgSnapshot as i32 || !message.entries.is_empty() {
            return Err("its message is not a MsgSnapshot".into());
        }
        let snapshot = message.snapshot.as_ref().ok_or("its message has no snapshot")?;
        let name = SnapshotName::decode(snapshot.data.as_slice())
            .map_err(|error| format!("its file's name cannot be decoded: {error}"))?;
        let SnapshotMetadata { index, term, .. } = snapshot.metadata.clone().unwrap_or_default();
        if (name.index, name.term) != (index, term) || index == 0 {
            return Err(format!(
                "its message is about index {index} of term {term}, its file name about index {} of term {}",
                name.index, name.term
            ));
        }
        if name.group != group {
            return Err(format!("it is for group {group}, but its file name is for group {}", name.group));
        }
        if name.bytes == 0 || i64::try_from(name.bytes).is_err() {
            return Err(format!("it declares an invalid snapshot size of {} bytes", name.bytes));
        }
        Ok(Self { message, name })
    }
}

/// Encodes a whole SnapshotBegin frame.
///
/// # Errors
/// The message is too large for it.
pub fn encode_begin(group: GroupId, message: &Message) -> Result<Vec<u8>, WireError> {
    frame(PROTOCOL_VERSION, FrameKind::SnapshotBegin, group, BEGIN_BYTES_MAX, |buffer| {
        let start = reserve_checksum(buffer);
        put_string(buffer, &message.encode_to_vec());
        put_checksum(buffer, start);
    })
}

/// Reads the body of a SnapshotBegin frame.
///
/// # Errors
/// It is damaged, or contradicts itself.
pub fn decode_begin(group: GroupId, body: &[u8]) -> Result<SnapshotAnnouncement, WireError> {
    let kind = FrameKind::SnapshotBegin;
    let damaged = |problem: String| WireError::Body { kind, problem };
    let mut fields = Fields { rest: verify_checksum(body).ok_or_else(|| damaged("its checksum is wrong".into()))? };
    let bytes = fields.string().ok_or_else(|| damaged("its fields do not fit its length".into()))?;
    let weight = wire::weigh_message(bytes).ok_or_else(|| damaged("its message is not Protobuf".into()))?;
    if weight > BEGIN_WEIGHT_MAX {
        return Err(WireError::TooHeavy { limit: BEGIN_WEIGHT_MAX });
    }
    SnapshotAnnouncement::new(group, decode_message(kind, bytes)?).map_err(damaged)
}

/// Encodes a whole SnapshotData frame.
///
/// # Errors
/// There are more than [`PIECE_BYTES_MAX`] bytes.
pub fn encode_data(group: GroupId, offset: u64, bytes: &[u8]) -> Result<Vec<u8>, WireError> {
    frame(PROTOCOL_VERSION, FrameKind::SnapshotData, group, PIECE_HEADER_LEN + PIECE_BYTES_MAX, |buffer| {
        buffer.reserve_exact(PIECE_HEADER_LEN + bytes.len());
        let start = reserve_checksum(buffer);
        buffer.extend_from_slice(&offset.to_le_bytes());
        buffer.extend_from_slice(bytes);
        put_checksum(buffer, start);
    })
}

/// Reads the body of a SnapshotData frame. Returns the offset and the bytes of the file.
///
/// # Errors
/// It is damaged or empty.
pub fn decode_data(body: &[u8]) -> Result<(u64, &[u8]), WireError> {
    let damaged = |problem: &str| WireError::Body { kind: FrameKind::SnapshotData, problem: problem.into() };
    let mut fields = Fields { rest: verify_checksum(body).ok_or_else(|| damaged("its checksum is wrong"))? };
    let offset = fields.u64().ok_or_else(|| damaged("it is shorter than an offset"))?;
    if fields.rest.is_empty() {
        return Err(damaged("it contains no data"));
    }
    Ok((offset, fields.rest))
}

/// Encodes a whole SnapshotOffset frame.
pub fn encode_offset(group: GroupId, offset: u64) -> Vec<u8> {
    short_frame(FrameKind::SnapshotOffset, group, &offset.to_le_bytes())
}

/// Reads the body of a SnapshotOffset frame.
///
/// # Errors
/// The body is damaged.
pub fn decode_offset(body: &[u8]) -> Result<u64, WireError> {
    let offset = Fields { rest: body }.u64();
    offset.ok_or_else(|| WireError::Body {
        kind: FrameKind::SnapshotOffset,
        problem: "it is shorter than an offset".into(),
    })
}

/// Encodes a whole SnapshotWait frame.
pub fn encode_wait(group: GroupId) -> Vec<u8> {
    short_frame(FrameKind::SnapshotWait, group, &[])
}

/// Encodes a whole SnapshotDone frame.
pub fn encode_done(group: GroupId) -> Vec<u8> {
    short_frame(FrameKind::SnapshotDone, group, &[])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft::eraftpb::Snapshot;

    use super::*;
    use crate::messages::wire::{HEADER_LEN, Header, PROTOCOL_VERSION};

    fn snapshot_message(name: SnapshotName) -> Message {
        let metadata = SnapshotMetadata { index: name.index, term: name.term, ..SnapshotMetadata::default() };
        let snapshot = Snapshot { data: name.encode_to_vec(), metadata: Some(metadata) };
        let msg_type = MessageType::MsgSnapshot as i32;
        Message { msg_type, from: 1, to: 2, term: 9, snapshot: Some(snapshot), ..Message::default() }
    }

    const NAME: SnapshotName = SnapshotName { group: 1, index: 70, term: 3, bytes: 1000, checksum: 5 };

    fn body(frame: &[u8], kind: FrameKind, group: GroupId) -> &[u8] {
        let header = Header::decode(frame, PROTOCOL_VERSION, usize::MAX).unwrap().unwrap();
        assert_eq!(header, Header { body_len: frame.len() - HEADER_LEN, kind, group });
        &frame[HEADER_LEN..]
    }

    proptest! {
        #[test]
        fn frames_survive_the_round_trip(
            [group, index, term, offset] in any::<[u64; 4]>(), size in 1..i64::MAX as u64, checksum in any::<u32>(),
            bytes in proptest::collection::vec(any::<u8>(), 1..300),
        ) {
            let name = SnapshotName { group, index: index.max(1), term, bytes: size, checksum };
            let frame = encode_begin(group, &snapshot_message(name)).unwrap();
            let read = decode_begin(group, body(&frame, FrameKind::SnapshotBegin, group)).unwrap();
            prop_assert_eq!(read, SnapshotAnnouncement { message: snapshot_message(name), name });
            let frame = encode_data(group, offset, &bytes).unwrap();
            prop_assert_eq!(decode_data(body(&frame, FrameKind::SnapshotData, group)), Ok((offset, bytes.as_slice())));
            prop_assert_eq!(decode_offset(body(&encode_offset(group, offset), FrameKind::SnapshotOffset, group)), Ok(offset));
            prop_assert!(body(&encode_wait(group), FrameKind::SnapshotWait, group).is_empty());
            prop_assert!(body(&encode_done(group), FrameKind::SnapshotDone, group).is_empty());
        }

        #[test]
        fn decoding_garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            let _ = decode_begin(1, &bytes);
            let _ = decode_data(&bytes);
            let _ = decode_offset(&bytes);
            // Also with a correct checksum.
            let mut checked = crc32fast::hash(&bytes).to_le_bytes().to_vec();
            checked.extend(&bytes);
            let _ = decode_begin(1, &checked);
            let _ = decode_data(&checked);
        }

        #[test]
        fn a_flipped_bit_is_found(at in any::<prop::sample::Index>(), bit in 0..8_u32) {
            let mut begin = encode_begin(1, &snapshot_message(NAME)).unwrap()[HEADER_LEN..].to_vec();
            *at.get_mut(&mut begin) ^= 1 << bit;
            prop_assert!(decode_begin(1, &begin).is_err());
            let mut data = encode_data(1, 7, b"some bytes of the file").unwrap()[HEADER_LEN..].to_vec();
            *at.get_mut(&mut data) ^= 1 << bit;
            prop_assert!(decode_data(&data).is_err());
        }
    }

    #[test]
    fn an_inconsistent_message_is_refused() {
        let problem = |group, message| SnapshotAnnouncement::new(group, message).err().unwrap_or_default();
        assert_eq!(problem(1, snapshot_message(NAME)), "");
        assert!(problem(2, snapshot_message(NAME)).contains("group 2"));
        for name in [SnapshotName { bytes: 0, ..NAME }, SnapshotName { bytes: u64::MAX, ..NAME }] {
            assert!(problem(1, snapshot_message(name)).contains("bytes"));
        }
        let renamed = |name: SnapshotName| {
            let mut message = snapshot_message(NAME);
            message.snapshot.get_or_insert_default().data = name.encode_to_vec();
            message
        };
        assert!(problem(1, renamed(SnapshotName { index: 71, ..NAME })).contains("index 71"));
        assert!(problem(1, renamed(SnapshotName { term: 4, ..NAME })).contains("term 4"));
        assert!(problem(1, snapshot_message(SnapshotName { index: 0, ..NAME })).contains("index 0"));
        assert!(problem(1, Message { snapshot: None, ..snapshot_message(NAME) }).contains("no snapshot"));
        assert!(problem(1, Message { msg_type: 3, ..snapshot_message(NAME) }).contains("not a MsgSnapshot"));
        let entries = vec![raft::eraftpb::Entry::default()];
        assert!(problem(1, Message { entries, ..snapshot_message(NAME) }).contains("not a MsgSnapshot"));
    }

    #[test]
    fn oversized_frames_are_not_encoded() {
        let message = Message { context: vec![0; BEGIN_BYTES_MAX], ..snapshot_message(NAME) };
        assert!(encode_begin(1, &message).is_err());
        assert!(encode_data(1, 0, &vec![0; PIECE_BYTES_MAX]).is_ok());
        assert!(encode_data(1, 0, &vec![0; PIECE_BYTES_MAX + 1]).is_err());
    }
}
