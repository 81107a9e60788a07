//! Decodes raft-rs' messages and entries as prost does, but with one copy of each payload.
//!
//! prost copies a field of bytes into a new buffer, and from there into the field. So this module reads the fields that
//! contain payloads, and leaves all others to prost.

use prost::encoding::{DecodeContext, WireType, decode_key};
use prost::{DecodeError, Message as _};
use raft::eraftpb::{Entry, Message};

use super::read_delimited;

/// The number of the field `entries` in eraftpb.Message.
pub(super) const ENTRIES: u32 = 7;
/// The number of the field `data` in eraftpb.Entry.
const DATA: u32 = 4;

pub(super) fn decode_message(mut bytes: &[u8]) -> Result<Message, DecodeError> {
    let mut message = Message::default();
    while !bytes.is_empty() {
        match decode_key(&mut bytes)? {
            (ENTRIES, WireType::LengthDelimited) => message.entries.push(decode_entry(read_field_bytes(&mut bytes)?)?),
            (field, wire_type) => message.merge_field(field, wire_type, &mut bytes, DecodeContext::default())?,
        }
    }
    Ok(message)
}

/// Decodes an entry of the log.
///
/// # Errors
/// The bytes are not Protobuf, or a field has the wrong type.
pub fn decode_entry(mut bytes: &[u8]) -> Result<Entry, DecodeError> {
    let mut entry = Entry::default();
    while !bytes.is_empty() {
        match decode_key(&mut bytes)? {
            (DATA, WireType::LengthDelimited) => entry.data = read_field_bytes(&mut bytes)?.to_vec(),
            (field, wire_type) => entry.merge_field(field, wire_type, &mut bytes, DecodeContext::default())?,
        }
    }
    Ok(entry)
}

#[inline(always)]
fn read_field_bytes<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    read_delimited(bytes).ok_or_else(|| DecodeError::new("a field is longer than its message"))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_message() -> impl Strategy<Value = Message> {
        let bytes = || vec(any::<u8>(), 0..200);
        let entry = (0..3, any::<u64>(), any::<u64>(), bytes(), bytes(), any::<bool>());
        let entry = entry.prop_map(|(entry_type, term, index, data, context, sync_log)| Entry {
            entry_type,
            term,
            index,
            data,
            context,
            sync_log,
        });
        (any::<u64>(), vec(entry, 0..4), bytes()).prop_map(|(term, entries, context)| Message {
            term,
            entries,
            context,
            ..Message::default()
        })
    }

    proptest! {
        #[test]
        fn whole_truncated_and_damaged_messages_are_read_as_prost_reads_them(
            message in any_message(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let mut bytes = message.encode_to_vec();
            prop_assert_eq!(decode_message(&bytes).unwrap(), message);
            bytes.push(byte);
            let at = at.index(bytes.len());
            prop_assert_eq!(decode_message(&bytes[..at]).ok(), Message::decode(&bytes[..at]).ok());
            bytes.swap_remove(at);
            prop_assert_eq!(decode_message(&bytes).ok(), Message::decode(&bytes[..]).ok());
        }
    }
}
