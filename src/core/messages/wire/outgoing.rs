//! Raft messages on their way to a peer. The appends of one broadcast share the encoding of their entries.

use std::mem::size_of;
use std::sync::Arc;

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use raft::eraftpb::{Entry, Message};

use super::raft_messages::ENTRIES;
use super::{Size, WireError, decode_raft, put_message, size_of_message};

/// Consecutive entries, encoded as the field `entries` of a [`Message`].
#[derive(Debug)]
pub struct EncodedEntries {
    bytes: Vec<u8>,
    count: usize,
}

impl EncodedEntries {
    /// Encodes the first of `entries`, and as many more as fit into `max_bytes`. As in raft-rs, that limit counts the
    /// entries without their keys and lengths.
    pub fn encode(entries: &[Entry], max_bytes: u64) -> Self {
        let mut lengths = Vec::with_capacity(entries.len());
        let mut entry_bytes = 0;
        let mut prefix_bytes = 0;
        for entry in entries {
            let length = entry.encoded_len();
            if !lengths.is_empty() && (entry_bytes + length) as u64 > max_bytes {
                break;
            }
            entry_bytes += length;
            prefix_bytes += key_len(ENTRIES) + encoded_len_varint(length as u64);
            lengths.push(length);
        }

        let mut bytes = Vec::with_capacity(prefix_bytes + entry_bytes);
        for (entry, length) in entries.iter().zip(&lengths) {
            encode_key(ENTRIES, WireType::LengthDelimited, &mut bytes);
            encode_varint(*length as u64, &mut bytes);
            entry.encode_raw(&mut bytes);
        }
        Self { bytes, count: lengths.len() }
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.count
    }
}

/// A Raft message for `message.to`.
#[derive(Clone, Debug)]
pub struct OutgoingMessage {
    /// The message, without the `shared_entries`.
    pub message: Message,
    /// The entries of an append that other followers may get too.
    pub shared_entries: Option<Arc<EncodedEntries>>,
}

impl From<Message> for OutgoingMessage {
    fn from(message: Message) -> Self {
        Self { message, shared_entries: None }
    }
}

impl OutgoingMessage {
    /// The size of the message with its shared entries. Its `weight` is the memory that the message takes once the peer
    /// has decoded it.
    pub fn size(&self) -> Size {
        let mut size = size_of_message(&self.message);
        if let Some(entries) = &self.shared_entries {
            size.bytes += entries.bytes.len();
            size.weight += entries.bytes.len() + entries.count * size_of::<Entry>();
        }
        size
    }

    /// Appends the message to the body of a Raft frame. `size` is its [`Self::size`].
    pub fn put(&self, buffer: &mut Vec<u8>, size: Size) {
        put_message(buffer, &self.message, size);
        // Protobuf allows fields in any order.
        if let Some(entries) = &self.shared_entries {
            buffer.extend_from_slice(&entries.bytes);
        }
    }

    /// The message that the peer gets. Networks without sockets use this, and so run the real encoder and decoder.
    ///
    /// # Errors
    /// The peer could not decode it.
    pub fn into_received(self) -> Result<Message, WireError> {
        if self.shared_entries.is_none() {
            return Ok(self.message);
        }
        let mut body = Vec::new();
        self.put(&mut body, self.size());
        let (mut messages, _) = decode_raft(&body, usize::MAX)?;
        Ok(messages.pop().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn shared_entries_arrive_and_are_limited_as_those_of_a_plain_message(
            payloads in vec(vec(any::<u8>(), 0..300), 1..8),
            first_index in 1..u64::MAX / 2,
            max_bytes in 0..1500_u64,
        ) {
            let entry = |(index, data)| Entry { index, term: 3, data, ..Entry::default() };
            let mut entries = (first_index..).zip(payloads).map(entry).collect::<Vec<_>>();
            let append = Message { to: 2, term: 3, commit: 7, deprecated_priority: 9, ..Message::default() };
            let shared_entries = Some(Arc::new(EncodedEntries::encode(&entries, max_bytes)));
            let outgoing = OutgoingMessage { message: append.clone(), shared_entries };
            let size = outgoing.size();
            let mut body = Vec::new();
            outgoing.put(&mut body, size);

            raft::util::limit_size(&mut entries, Some(max_bytes));
            let plain = Message { entries, ..append };
            prop_assert_eq!(size, size_of_message(&plain));
            prop_assert_eq!(&Message::decode_length_delimited(&body[..]).unwrap(), &plain);
            prop_assert_eq!(decode_raft(&body, size.weight).unwrap(), (vec![plain], size.weight));
        }
    }
}
