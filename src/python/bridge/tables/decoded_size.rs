//! The *weight* of encoded data: about how much memory its Python objects take once it is decoded. One byte can become
//! an empty dict, so a node weighs a command before it decodes it.
//!
//! The sizes are those of 64-bit CPython, rounded up. Damaged data has a weight too: its decoder refuses it later.

use pyo3::prelude::*;

/// A reference in a container, and another one while the depth of the value is checked.
const SLOT_BYTES: u64 = 16;
/// The head of every object: 16 bytes, or 32 without a GIL. Containers have the same size in both.
const HEAD_BYTES: u64 = size_of::<pyo3::ffi::PyObject>() as u64;
const NUMBER_BYTES: u64 = HEAD_BYTES + 16;
const LIST_BYTES: u64 = 72;
const DICT_BYTES: u64 = 192;
/// A key and a value in a dict, with the unused part of its hash table.
const PAIR_BYTES: u64 = 64;
/// A `str`, `bytes` or `datetime` without its content.
const STRING_BYTES: u64 = HEAD_BYTES + 48;

/// Weigh one value in MessagePack. Return its weight, its number of items (of pairs for a map, 0 if it is no
/// container), and the weight of the heaviest item, key or value directly in it. Private.
#[pyfunction]
#[pyo3(signature = (data: "bytes"))]
pub fn weigh_msgpack(mut data: &[u8]) -> (u64, u64, u64) {
    let Some(outer) = Head::read(&mut data) else { return (0, 0, 0) };
    let mut total = outer.weight;
    let mut heaviest = 0;
    for _ in 0..outer.values {
        if data.is_empty() {
            break;
        }
        let weight = weigh_value(&mut data);
        (total, heaviest) = (total.saturating_add(weight), heaviest.max(weight));
    }
    (total, outer.items, heaviest)
}

/// Weighs the next value with all that it contains. It does not recurse, because the value may have any depth.
fn weigh_value(data: &mut &[u8]) -> u64 {
    let mut weight = 0u64;
    let mut values_left = 1u64;
    while values_left > 0 {
        let Some(head) = Head::read(data) else { break };
        weight = weight.saturating_add(head.weight);
        values_left = (values_left - 1).saturating_add(head.values);
    }
    weight
}

/// A value in MessagePack, without the values that it contains.
struct Head {
    weight: u64,
    items: u64,
    /// How many values follow that belong to this one.
    values: u64,
}

impl Head {
    /// Consumes a scalar, or the beginning of a container. `None` if the data ends first.
    fn read(data: &mut &[u8]) -> Option<Self> {
        let scalar = |weight| Self { weight, items: 0, values: 0 };
        let list = |items| Self { weight: LIST_BYTES + items * SLOT_BYTES, items, values: items };
        let dict = |items| Self { weight: DICT_BYTES + items * PAIR_BYTES, items, values: 2 * items };
        // The markers are those of the MessagePack specification. In the order of the match: constants and small
        // integers; short maps, arrays and strings; binary; extensions; numbers; fixed extensions; long strings, arrays
        // and maps; small negative integers.
        let marker = *take(data, 1)?.first()?;
        let text = |data: &mut &[u8], length| take(data, length).map(|it| scalar(text_weight(it)));
        let binary = |data: &mut &[u8], length| take(data, length).map(|_| scalar(STRING_BYTES + length));
        match marker {
            // CPython shares small numbers, None and the booleans.
            0x00..=0x7f | 0xc0..=0xc3 => Some(scalar(0)),
            0x80..=0x8f => Some(dict(u64::from(marker - 0x80))),
            0x90..=0x9f => Some(list(u64::from(marker - 0x90))),
            0xa0..=0xbf => text(data, u64::from(marker - 0xa0)),
            0xc4..=0xc6 => length(data, marker - 0xc4).and_then(|length| binary(data, length)),
            0xc7..=0xc9 => length(data, marker - 0xc7).and_then(|length| binary(data, length + 1)),
            0xca..=0xd3 => take(data, 1 << (marker & 3)).map(|_| scalar(NUMBER_BYTES)),
            0xd4..=0xd8 => binary(data, 1 + (1 << (marker - 0xd4))),
            0xd9..=0xdb => length(data, marker - 0xd9).and_then(|length| text(data, length)),
            0xdc..=0xdd => length(data, marker - 0xdb).map(list),
            0xde..=0xdf => length(data, marker - 0xdd).map(dict),
            0xe0..=0xff => Some(scalar(NUMBER_BYTES)),
        }
    }
}

fn take<'a>(data: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    let (taken, rest) = data.split_at_checked(usize::try_from(length).ok()?)?;
    *data = rest;
    Some(taken)
}

/// Consumes a length of `2^power` bytes.
fn length(data: &mut &[u8], power: u8) -> Option<u64> {
    Some(take(data, 1 << power)?.iter().fold(0, |length, byte| length << 8 | u64::from(*byte)))
}

/// A `str` stores all its characters in the width of the widest one.
fn text_weight(utf8: &[u8]) -> u64 {
    // The highest byte of the UTF-8 shows the widest character: ASCII, Latin-1, up to U+FFFF, or beyond.
    let width = match utf8.iter().fold(0, |highest, byte| highest.max(*byte)) {
        0x00..=0x7f if utf8.len() <= 1 => return 0, // CPython shares these
        0x00..=0x7f => return STRING_BYTES + utf8.len() as u64,
        0x80..=0xc3 => 1,
        0xc4..=0xef => 2,
        0xf0..=0xff => 4,
    };
    let characters = utf8.iter().filter(|byte| !(0x80..=0xbf).contains(*byte)).count() as u64;
    2 * STRING_BYTES + width * characters
}

/// Return the weight of a JSON document. Private.
#[pyfunction]
#[pyo3(signature = (data: "bytes"))]
pub fn weigh_json(mut data: &[u8]) -> u64 {
    let mut weight = 0;
    while let Some((byte, rest)) = data.split_first() {
        data = rest;
        weight += match byte {
            b'[' => LIST_BYTES + SLOT_BYTES,
            b'{' => DICT_BYTES,
            b',' => SLOT_BYTES,
            b':' => PAIR_BYTES,
            b'"' => json_text_weight(&mut data),
            b'-' | b'0'..=b'9' => {
                let digits = data.iter().take_while(|it| matches!(it, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-'));
                let more = take(&mut data, digits.count() as u64).unwrap_or_default();
                // CPython shares small numbers, which include all with one or two digits.
                let is_shared = *byte != b'-' && matches!(more, [] | [_]);
                NUMBER_BYTES * u64::from(!is_shared)
            }
            _ => 0,
        };
    }
    weight
}

/// Consumes a string in JSON, after its opening quote. Returns its weight. A `\u` escape may be any character, so the
/// widest is assumed.
fn json_text_weight(data: &mut &[u8]) -> u64 {
    let mut is_escaped = false;
    let mut may_be_wide = false;
    let end = data.iter().position(|byte| {
        let is_end = *byte == b'"' && !is_escaped;
        may_be_wide |= is_escaped && *byte == b'u';
        is_escaped = *byte == b'\\' && !is_escaped;
        is_end
    });
    let text = take(data, end.unwrap_or(data.len()) as u64).unwrap_or_default();
    take(data, 1);
    match may_be_wide {
        true => 2 * STRING_BYTES + 4 * text.len() as u64,
        false => text_weight(text).max(STRING_BYTES), // msgspec shares no strings of JSON
    }
}
