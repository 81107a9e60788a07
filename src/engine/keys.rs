//! Idempotency keys: of all commands with the same key, only the first takes effect.
//!
//! Sessions ([`super::session`]) recognise commands that a node itself sends again. But an application that repeats a
//! call, because the answer was lost or the process restarted, makes a new command, perhaps at another node. Only a key
//! that the application gives to both commands shows that they are the same.
//!
//! Keys expire in replicated time, so every replica forgets a key at the same entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;

use super::command::Key;

/// The maximum number of keys. All replicas must use the same limit.
pub const KEYS_MAX: usize = 1 << 20;

/// The maximum number of keys in a [`Part`].
const PART: usize = 1 << 15;

/// All keys that are remembered. A snapshot shares their parts with the current state instead of copying them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    parts: Vec<Arc<Part>>,
    /// No part expires before this replicated time.
    earliest_expiry_ns: u64,
}

/// Keys that came one after the other, with lifetimes that differ by less than a factor of two. A part is dropped as a
/// whole, when its last key expires. Grouping by lifetime keeps a long-lived key from holding short-lived ones in
/// memory. Expired keys still stay for as long as their part gets new keys, and one lifetime after that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Part {
    kind: u32,
    /// The replicated time at which each key is forgotten, by digest.
    ends_ns: BTreeMap<u128, u64>,
    /// When the last key is forgotten.
    until_ns: u64,
}

/// A part in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub struct StoredKeys {
    /// Digests of 16 bytes each, ascending as little-endian numbers.
    #[prost(bytes = "vec", tag = "1")]
    digests: Vec<u8>,
    #[prost(fixed64, repeated, tag = "2")]
    ends_ns: Vec<u64>,
    #[prost(uint32, tag = "3")]
    kind: u32,
}

impl Keys {
    /// Drops the parts that have expired at `now_ns`.
    pub fn lapse(&mut self, now_ns: u64) {
        if now_ns >= self.earliest_expiry_ns && !self.parts.is_empty() {
            self.parts.retain(|part| part.until_ns > now_ns);
            self.update_earliest_expiry();
        }
    }

    fn update_earliest_expiry(&mut self) {
        self.earliest_expiry_ns = self.parts.iter().map(|part| part.until_ns).min().unwrap_or(0);
    }

    /// Whether this key is remembered.
    pub fn knows(&self, key: &Key, now_ns: u64) -> bool {
        self.parts.iter().any(|part| part.ends_ns.get(&key.digest).is_some_and(|end_ns| *end_ns > now_ns))
    }

    /// Whether there is no room for another key.
    pub fn are_full(&self) -> bool {
        self.len() >= KEYS_MAX
    }

    /// Remembers the key of a command that takes effect.
    pub fn remember(&mut self, key: &Key, now_ns: u64) {
        let kind = key.ttl_ns.max(1).ilog2();
        let has_room = |part: &Arc<Part>| part.kind == kind && part.ends_ns.len() < PART;
        let at = self.parts.iter().rposition(has_room).unwrap_or_else(|| {
            self.parts.push(Arc::new(Part { kind, ..Part::default() }));
            self.parts.len() - 1
        });
        let part = Arc::make_mut(&mut self.parts[at]);
        let end_ns = now_ns.saturating_add(key.ttl_ns);
        part.until_ns = part.until_ns.max(end_ns);
        part.ends_ns.insert(key.digest, end_ns);
        self.update_earliest_expiry();
    }

    /// Number of keys, including expired ones in parts that are not dropped yet.
    pub fn len(&self) -> usize {
        self.parts.iter().map(|part| part.ends_ns.len()).sum()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Encodes the keys for a snapshot.
    pub fn stored(&self) -> Vec<StoredKeys> {
        let stored = self.parts.iter().map(|part| StoredKeys {
            digests: part.ends_ns.keys().flat_map(|digest| digest.to_le_bytes()).collect(),
            ends_ns: part.ends_ns.values().copied().collect(),
            kind: part.kind,
        });
        stored.collect()
    }

    /// Decodes [`Self::stored`]; `None` if it is invalid.
    pub fn from_stored(stored: Vec<StoredKeys>) -> Option<Self> {
        let mut keys = Self::default();
        for StoredKeys { digests, ends_ns, kind } in stored {
            if digests.len() != 16 * ends_ns.len() || ends_ns.is_empty() || ends_ns.len() > PART {
                return None;
            }
            let until_ns = ends_ns.iter().copied().max().unwrap_or(0);
            let digests = digests.chunks_exact(16).filter_map(|digest| digest.try_into().ok()).map(u128::from_le_bytes);
            let ends_ns = digests.zip(ends_ns).collect::<BTreeMap<_, _>>();
            keys.parts.push(Arc::new(Part { kind, ends_ns, until_ns }));
        }
        keys.update_earliest_expiry();
        (keys.len() <= KEYS_MAX).then_some(keys)
    }

    /// A digest of all keys.
    #[cfg(feature = "sim")]
    pub fn digest(&self) -> u64 {
        use super::core::fold;
        let keys = self.parts.iter().flat_map(|part| &part.ends_ns);
        keys.fold(self.parts.len() as u64, |digest, (key, end_ns)| fold(fold(digest, *key as u64), *end_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(digest: u128, ttl_ns: u64) -> Key {
        Key { digest, ttl_ns }
    }

    #[test]
    fn a_key_is_known_until_its_time_is_over() {
        let mut keys = Keys::default();
        assert!(!keys.knows(&key(7, 50), 100));
        keys.remember(&key(7, 50), 100);
        keys.remember(&key(8, 60), 100);
        assert!(keys.knows(&key(7, 1), 149) && !keys.knows(&key(9, 50), 100));
        keys.lapse(150);
        assert!(!keys.knows(&key(7, 50), 150) && keys.knows(&key(8, 60), 150));
        assert_eq!(keys.len(), 2, "a part stays until all of it has run out");
        keys.lapse(160);
        assert!(keys.is_empty());
        keys.remember(&key(7, u64::MAX), 200);
        assert!(keys.knows(&key(7, 1), u64::MAX - 1), "for good");
    }

    #[test]
    fn one_that_lives_long_keeps_no_others() {
        let mut keys = Keys::default();
        for digest in 0..100 {
            keys.remember(&key(digest, if digest % 10 == 0 { 1000 } else { 100 }), 0);
        }
        keys.lapse(100);
        assert_eq!(keys.len(), 10);
    }

    #[test]
    fn there_is_an_end_to_how_many_are_remembered() {
        let mut keys = Keys::default();
        for digest in 0..KEYS_MAX as u128 {
            assert!(!keys.are_full());
            keys.remember(&key(digest, 1 << 30), digest as u64);
        }
        assert!(keys.are_full() && keys.len() == KEYS_MAX);
        let oldest_ns = (1 << 30) + PART as u64 - 1;
        keys.lapse(oldest_ns - 1);
        assert!(keys.are_full());
        keys.lapse(oldest_ns);
        assert_eq!(keys.len(), KEYS_MAX - PART);
    }

    #[test]
    fn keys_survive_the_round_trip_and_what_cannot_be_is_refused() {
        let mut keys = Keys::default();
        for digest in 0..PART as u128 + 5 {
            keys.remember(&key(digest.wrapping_mul(u128::MAX / 3), 9), 5 + digest as u64);
        }
        let stored = keys.stored();
        assert_eq!(stored.len(), 2);
        assert_eq!(Keys::from_stored(stored.clone()), Some(keys));
        let StoredKeys { mut digests, ends_ns, kind } = stored[1].clone();
        assert_eq!(Keys::from_stored(vec![StoredKeys::default()]), None);
        assert_eq!(Keys::from_stored(vec![StoredKeys { digests: digests.clone(), ends_ns: vec![1], kind }]), None);
        digests.push(0);
        assert_eq!(Keys::from_stored(vec![StoredKeys { digests, ends_ns, kind }]), None);
    }

    #[test]
    fn a_snapshot_shares_the_keys_with_what_goes_on() {
        let mut keys = Keys::default();
        keys.remember(&key(1, 9), 0);
        let snapshot = keys.clone();
        keys.remember(&key(2, 9), 0);
        assert!(keys.knows(&key(2, 9), 0) && !snapshot.knows(&key(2, 9), 0));
    }
}
