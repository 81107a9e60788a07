//! Reads the arguments of `Dict.put`, `Dict.get` and `Topic.publish` from their MessagePack, for the shortcuts of `rows`.
//!
//! A reader here may refuse more than msgspec does: such an entry then takes the ordinary way through Python. It must
//! never accept what msgspec refuses, because replicas that take the ordinary way would then have another result.

const NIL: u8 = 0xc0;
/// Begins an array of three items.
const THREE_ITEMS: u8 = 0x93;

/// Begins a stored value that names the shape in which it was written: `_MARKER` in `_convert/_prefix.py`.
const PREFIX_MARKER: &[u8] = b"\xdc\x00\x02\xc4";

/// The limits of `check_subject` and `check_context` in `_topics/_messages.py`. Those count characters, and no text has
/// more characters than bytes.
const SUBJECT_BYTES_MAX: usize = 256;
const CONTEXT_BYTES_MAX: usize = 1024;

/// The arguments of a `Dict.put` without a `ttl`.
#[derive(Debug, PartialEq, Eq)]
pub struct Put<'a> {
    /// The key.
    pub key: &'a str,
    /// The value, still encoded.
    pub value: &'a [u8],
}

impl<'a> Put<'a> {
    /// Returns `None` for any other arguments.
    pub fn read(arguments: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(arguments.strip_prefix(&[THREE_ITEMS])?);
        let put = Self { key: reader.text()?, value: reader.value()? };
        (reader.0 == [NIL] && !has_prefix(put.value)).then_some(put)
    }
}

/// A client's question for a `get` with a short key: `encode_query` in `_wire/_questions.py` writes it.
#[derive(Debug, PartialEq, Eq)]
pub struct Get<'a> {
    /// The name of the object.
    pub object: &'a str,
    /// The key.
    pub key: &'a str,
    /// The fingerprint of the client's type.
    pub type_number: u64,
}

impl<'a> Get<'a> {
    /// Returns `None` for any other question.
    pub fn read(question: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(question);
        reader.expect(b"\x95\xa5query")?;
        let object = reader.text()?;
        reader.expect(b"\xa3get\xc4")?; // the arguments follow as `bytes`, whose length takes one byte
        let length = reader.length(1)?;
        let mut arguments = Reader(reader.take(length)?);
        arguments.expect(b"\x91")?;
        let key = arguments.text()?;
        reader.expect(b"\xcf")?; // a fingerprint needs a number of 64 bits
        let type_number = u64::from_be_bytes(reader.0.try_into().ok()?);
        arguments.0.is_empty().then_some(Self { object, key, type_number })
    }
}

/// The arguments of a `Topic.publish` that the topic accepts.
#[derive(Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The message, still encoded.
    pub value: &'a [u8],
    /// Its subject.
    pub subject: &'a str,
    /// What the publisher has passed beside it.
    pub context: &'a str,
}

impl<'a> Publish<'a> {
    /// Returns `None` for any other arguments.
    pub fn read(arguments: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(arguments.strip_prefix(&[THREE_ITEMS])?);
        let publish = Self { value: reader.value()?, subject: reader.text()?, context: reader.text()? };
        let is_valid = publish.subject.len() <= SUBJECT_BYTES_MAX
            && !publish.subject.contains('\0')
            && publish.context.len() <= CONTEXT_BYTES_MAX;
        (reader.0.is_empty() && is_valid).then_some(publish)
    }

    /// The message as a row of `Topic._items`, `((subject, context, timestamp), value)`, with `prefix` before the value.
    pub fn to_row(&self, timestamp: f64, prefix: &[u8]) -> Vec<u8> {
        let mut row =
            Vec::with_capacity(20 + self.subject.len() + self.context.len() + prefix.len() + self.value.len());
        row.extend([0x92, THREE_ITEMS]);
        for text in [self.subject, self.context] {
            // The shortest header, as msgspec writes it.
            match text.len() {
                short @ ..32 => row.push(0xa0 | short as u8),
                medium @ ..256 => row.extend([0xd9, medium as u8]),
                long => row.extend([0xda, (long >> 8) as u8, long as u8]),
            }
            row.extend_from_slice(text.as_bytes());
        }
        row.push(0xcb);
        row.extend(timestamp.to_be_bytes());
        row.extend_from_slice(prefix);
        row.extend_from_slice(self.value);
        row
    }
}

/// Whether a stored value was written in the shape whose values begin with `prefix`. The first shape has an empty one.
pub fn is_written_with(stored: &[u8], prefix: &[u8]) -> bool {
    if prefix.is_empty() {
        !has_prefix(stored)
    } else {
        stored.starts_with(prefix)
    }
}

fn has_prefix(value: &[u8]) -> bool {
    value.starts_with(PREFIX_MARKER)
}

/// The data that is not read yet. Each method returns `None` if the data ends early, or has something else there.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn expect(&mut self, bytes: &[u8]) -> Option<()> {
        self.0 = self.0.strip_prefix(bytes)?;
        Some(())
    }

    fn text(&mut self) -> Option<&'a str> {
        let length = match self.byte()? {
            marker @ 0xa0..=0xbf => usize::from(marker - 0xa0),
            marker @ 0xd9..=0xdb => self.length(1 << (marker - 0xd9))?,
            _ => return None,
        };
        std::str::from_utf8(self.take(length)?).ok()
    }

    /// Takes one value with all that it contains. It does not recurse, because the value may have any depth.
    fn value(&mut self) -> Option<&'a [u8]> {
        let start = self.0;
        let mut values_left = 1_usize;
        while values_left > 0 {
            let (content_bytes, contained_values) = match self.byte()? {
                0x00..=0x7f | NIL | 0xc2 | 0xc3 | 0xe0..=0xff => (0, 0),
                marker @ 0x80..=0x8f => (0, 2 * usize::from(marker - 0x80)),
                marker @ 0x90..=0x9f => (0, usize::from(marker - 0x90)),
                marker @ 0xa0..=0xbf => (usize::from(marker - 0xa0), 0),
                0xc1 => return None,
                marker @ 0xc4..=0xc6 => (self.length(1 << (marker - 0xc4))?, 0),
                // An extension has one byte for its type.
                marker @ 0xc7..=0xc9 => (self.length(1 << (marker - 0xc7))?.checked_add(1)?, 0),
                marker @ 0xca..=0xd3 => (1 << (marker & 3), 0),
                marker @ 0xd4..=0xd8 => (1 + (1 << (marker - 0xd4)), 0),
                marker @ 0xd9..=0xdb => (self.length(1 << (marker - 0xd9))?, 0),
                marker @ 0xdc..=0xdd => (0, self.length(2 << (marker - 0xdc))?),
                marker @ 0xde..=0xdf => (0, self.length(2 << (marker - 0xde))?.checked_mul(2)?),
            };
            self.take(content_bytes)?;
            values_left = (values_left - 1).checked_add(contained_values)?;
        }
        start.get(..start.len() - self.0.len())
    }

    fn length(&mut self, width_bytes: usize) -> Option<usize> {
        Some(self.take(width_bytes)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `{"a": [1.5, b"xy", -1], "b": <a timestamp>}`
    const VALUE: &[u8] = b"\x82\xa1a\x93\xcb\x3f\xf8\0\0\0\0\0\0\xc4\x02xy\xff\xa1b\xd6\xff\0\0\0\x01";

    #[test]
    fn a_put_has_a_key_and_one_whole_value() {
        let arguments = [b"\x93\xa3key", VALUE, b"\xc0"].concat();
        assert_eq!(Put::read(&arguments), Some(Put { key: "key", value: VALUE }));
        for end in 0..arguments.len() {
            assert_eq!(Put::read(&arguments[..end]), None, "cut after {end} bytes");
        }
    }

    #[test]
    fn any_other_put_is_left_to_python() {
        let others: [(&str, &[u8]); 7] = [
            ("a ttl", b"\x93\xa1k\x01\x05"),
            ("bytes after the end", b"\x93\xa1k\x01\xc0\xc0"),
            ("a number as key", b"\x93\x01\x01\xc0"),
            ("a key that is no UTF-8", b"\x93\xa1\xff\x01\xc0"),
            ("the unused marker", b"\x93\xa1k\xc1\xc0"),
            ("more items than bytes", b"\x93\xa1k\xdd\xff\xff\xff\xff\xc0"),
            ("a value with a prefix", b"\x93\xa1k\xdc\x00\x02\xc4\x02\x00\x01\x01\xc0"),
        ];
        for (what, arguments) in others {
            assert_eq!(Put::read(arguments), None, "{what}");
        }
    }

    #[test]
    fn a_get_names_its_object_its_key_and_its_type() {
        let question = b"\x95\xa5query\xa5stock\xa3get\xc4\x06\x91\xa4bolt\xcf\0\0\0\x80\0\0\0\x02";
        assert_eq!(Get::read(question), Some(Get { object: "stock", key: "bolt", type_number: (1 << 39) + 2 }));
        for end in 0..question.len() {
            assert_eq!(Get::read(&question[..end]), None, "cut after {end} bytes");
        }
    }

    #[test]
    fn a_message_becomes_a_row_with_its_time() {
        let publish = Publish::read(b"\x93\x07\xa1s\xd9\x01c").unwrap();
        assert_eq!(publish.to_row(1.5, b"prefix"), b"\x92\x93\xa1s\xa1c\xcb\x3f\xf8\0\0\0\0\0\0prefix\x07");
    }

    #[test]
    fn a_message_that_the_topic_may_refuse_is_left_to_python() {
        let text = |length: u16| [&[0xda], &length.to_be_bytes()[..], &vec![b'x'; length.into()]].concat();
        let is_read =
            |subject: &[u8], context: &[u8]| Publish::read(&[b"\x93\x07", subject, context].concat()).is_some();
        assert!(is_read(&text(256), &text(1024)));
        assert!(!is_read(&text(257), &text(0)));
        assert!(!is_read(&text(0), &text(1025)));
        assert!(!is_read(b"\xa1\0", &text(0)));
    }

    #[test]
    fn only_a_value_with_the_very_prefix_has_the_same_shape() {
        let (second, merged) = (b"\xdc\x00\x02\xc4\x02\x00\x01", b"\xdc\x00\x02\xc4\x04\x00\x01\x00\x02\x07");
        assert!(is_written_with(b"\x07", b""));
        assert!(is_written_with(&[&second[..], b"\x07"].concat(), second));
        assert!(!is_written_with(b"\x07", second));
        assert!(!is_written_with(merged, second));
        assert!(!is_written_with(merged, b""));
    }
}
