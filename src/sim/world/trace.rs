//! A record of what happened: a hash, on which two runs of one plan must agree, and on request a transcript.

use super::clock::{SECOND, Time};

/// The record of a run.
#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    /// A new record, with a transcript if `record` is set.
    pub fn new(record: bool) -> Self {
        Self { hash: 0, lines: record.then(Vec::new) }
    }

    /// Records an event. `numbers` go into the hash, and must be the same in every run of the seed. `words` returns the
    /// line for the transcript.
    pub fn note(&mut self, time: Time, numbers: &[u64], words: impl FnOnce() -> String) {
        self.mix(time);
        for number in numbers {
            self.mix(*number);
        }
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>12.6}  {}", time as f64 / SECOND as f64, words()));
        }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }

    pub fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }

    fn mix(&mut self, number: u64) {
        self.hash = (self.hash.rotate_left(5) ^ number).wrapping_mul(0x517c_c1b7_2722_0a95);
    }
}

/// A hash that is the same in every run.
pub fn hash_of(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64 ^ bytes.len() as u64;
    let mut mix = |word| hash = (hash.rotate_left(5) ^ u64::from_le_bytes(word)).wrapping_mul(0x517c_c1b7_2722_0a95);
    let (words, rest) = bytes.as_chunks();
    words.iter().copied().for_each(&mut mix);
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        mix(word);
    }
    hash ^ hash >> 29
}

/// Hashes two numbers into one.
pub fn hash_pair(one: u64, other: u64) -> u64 {
    let mixed = (one.rotate_left(23) ^ other).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 32
}
