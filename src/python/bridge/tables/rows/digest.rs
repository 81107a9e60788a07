//! The digest of a table, which `Table._digest` explains. Nodes of all releases compare it, so it must not change.

use std::ops::Add;
use std::sync::OnceLock;

use crc32fast::Hasher;

/// The CRC of a row's key as text. Python's `_row_number` computes the same.
pub type RowNumber = u32;

/// The sum over all rows of the checksum minus the row's number, and the same sum with each term multiplied by that
/// number. Neither depends on the order of the rows. If two tables differ in one row, the quotient of the two
/// differences is that row's number.
#[derive(Clone, Copy, Default)]
pub struct Digest {
    pub sum: i128,
    pub weighted_sum: i128,
}

impl Digest {
    /// Replaces the checksum of a row. That of a missing row is its number.
    #[inline]
    pub fn change(&mut self, number: RowNumber, before: u32, after: u32) {
        let change = i128::from(i64::from(after) - i64::from(before));
        self.sum += change;
        self.weighted_sum += i128::from(number) * change;
    }
}

impl Add for Digest {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { sum: self.sum + other.sum, weighted_sum: self.weighted_sum + other.weighted_sum }
    }
}

/// The checksum of a row: the CRC of its value, continued from that of its key.
pub fn checksum(number: RowNumber, value: &[u8]) -> u32 {
    let mut hasher = Hasher::new_with_initial(number);
    hasher.update(value);
    hasher.finalize()
}

/// The same as [`checksum`], from the CRC and the length of the value. It takes nanoseconds for a value of any size.
///
/// A CRC is linear: its initial value adds a term that depends only on the length of the data. That term is looked up,
/// for one byte of the length after the other.
#[inline]
pub fn checksum_by_crc(number: RowNumber, value_crc: u32, value_bytes: usize) -> u32 {
    static SHIFTS: [[OnceLock<Box<Shift>>; 256]; 8] = [const { [const { OnceLock::new() }; 256] }; 8];
    let mut term = number;
    let mut rest = value_bytes;
    let mut place = 0;
    while rest > 0 {
        let digit = rest % 256;
        let shift = SHIFTS[place][digit].get_or_init(|| shift_by((digit as u64) << (8 * place)));
        term = (0..4).fold(0, |sum, byte| sum ^ shift[byte][(term >> (8 * byte)) as usize % 256]);
        (rest, place) = (rest / 256, place + 1);
    }
    term ^ value_crc
}

/// What each byte of an initial value adds to the CRC of data with a certain length.
type Shift = [[u32; 256]; 4];

/// Computes the `Shift` for data of `length` bytes. Each term is the XOR of the terms of its single bits.
fn shift_by(length: u64) -> Box<Shift> {
    let mut shift = Box::new([[0; 256]; 4]);
    for (byte, terms) in shift.iter_mut().enumerate() {
        for bit in 0..8 {
            let mut hasher = Hasher::new_with_initial(1 << (8 * byte + bit));
            hasher.combine(&Hasher::new_with_initial_len(0, length));
            let term = hasher.finalize();
            for lower in 0..1 << bit {
                terms[(1 << bit) + lower] = term ^ terms[lower];
            }
        }
    }
    shift
}

/// The numbers of the rows whose keys count up from `first`. By the linearity of a CRC, only one key in a hundred needs
/// to be hashed.
pub fn row_numbers_from(first: i64) -> impl Iterator<Item = RowNumber> {
    static ENDINGS: OnceLock<[u32; 100]> = OnceLock::new();
    let hash = |key| with_digits(key, crc32fast::hash);
    // What the last two digits add to the CRC of a key that ends in 00. It is the same for keys of any length.
    let endings = ENDINGS.get_or_init(|| std::array::from_fn(|ending| hash(100 + ending as i64) ^ hash(100)));
    let mut hundreds = 0;
    let mut base = 0;
    (first..).map(move |key| {
        if key / 100 == 0 {
            return hash(key);
        }
        if key / 100 != hundreds {
            (hundreds, base) = (key / 100, hash(key / 100 * 100));
        }
        base ^ endings[(key % 100).unsigned_abs() as usize]
    })
}

/// Calls `read` with `number` as text.
pub fn with_digits<T>(number: i64, read: impl FnOnce(&[u8]) -> T) -> T {
    // The digits are written from the right, so the byte before them is already the sign of a negative number.
    let mut text = [b'-'; 20];
    let mut start = text.len();
    let mut rest = number.unsigned_abs();
    while rest > 0 || start == text.len() {
        start -= 1;
        text[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    read(&text[start - usize::from(number < 0)..])
}
