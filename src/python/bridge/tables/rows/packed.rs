//! `Packed`: the bytes of a key or a value.

use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

/// With this many inline bytes, both variants of [`Packed`] take three words.
const SHORT_BYTES_MAX: usize = 22;

/// Immutable bytes without spare capacity. Short ones need no allocation, and clones share long ones.
#[derive(Clone, PartialEq, Eq)]
pub enum Packed {
    /// The length, and the bytes followed by zeros.
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Arc<[u8]>),
}

impl From<&[u8]> for Packed {
    fn from(bytes: &[u8]) -> Self {
        let mut short = [0; SHORT_BYTES_MAX];
        let Some(used) = short.get_mut(..bytes.len()) else { return Self::Long(bytes.into()) };
        used.copy_from_slice(bytes);
        Self::Short(bytes.len() as u8, short)
    }
}

impl Deref for Packed {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl Packed {
    pub const EMPTY: Self = Self::Short(0, [0; SHORT_BYTES_MAX]);

    /// The first bytes as a number, which decides most comparisons without a call of `memcmp`.
    #[inline]
    fn head(&self) -> u128 {
        let padded: &[u8] = match self {
            Self::Short(_, bytes) => bytes,
            Self::Long(bytes) => bytes,
        };
        padded.first_chunk().map_or(0, |head| u128::from_be_bytes(*head))
    }
}

impl Ord for Packed {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.head().cmp(&other.head()).then_with(|| self[..].cmp(other))
    }
}

impl PartialOrd for Packed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
