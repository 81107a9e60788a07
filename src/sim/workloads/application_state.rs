//! The state of the simulated application, and its form in a snapshot.

use super::objects::{Answer, Key, Objects};
use crate::engine::AppliedCommand;
use crate::world::trace::{hash_of, hash_pair};

/// The state of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplicationState {
    /// The objects that operations change.
    pub objects: Objects,
    /// A hash of everything that was applied.
    pub digest: u64,
}

impl ApplicationState {
    /// Records that a command was applied, and has had this answer.
    pub fn add_to_digest(&mut self, applied: &AppliedCommand, answer: Answer) {
        let outcome = hash_pair(hash_of(applied.command.payload()), answer.map_or(0, |answer| answer + 1));
        self.digest = hash_pair(self.digest, hash_pair(outcome, applied.index));
        self.digest = hash_pair(self.digest, applied.command.header().timestamp_ns);
    }

    /// Makes this state equal to `other`. Since the two were last equal, `other` has changed only the objects `used`.
    pub fn catch_up_with(&mut self, other: &Self, used: impl IntoIterator<Item = Key>) {
        self.objects.copy_from(&other.objects, used);
        self.digest = other.digest;
    }

    /// Encodes the state for a snapshot.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut words = vec![self.digest];
        self.objects.encode_words(&mut words);
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// Decodes the state from a snapshot.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else { return None };
        let mut words = words.iter().copied().map(u64::from_le_bytes);
        let digest = words.next()?;
        Some(Self { digest, objects: Objects::decode_words(&mut words)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::objects::{ObjectAction, Operation};

    #[test]
    fn a_state_survives_its_snapshot() {
        let mut state = ApplicationState { digest: 7, ..Default::default() };
        for (key, action) in [
            (0, ObjectAction::Write(5)),
            (3, ObjectAction::CompareAndSet(Some(1), 2)),
            (1, ObjectAction::Add(9)),
            (2, ObjectAction::Push(4)),
            (2, ObjectAction::Push(6)),
            (5, ObjectAction::Pop),
        ] {
            state.objects.act(Operation { key, action });
        }
        let bytes = state.to_bytes();
        assert_eq!(ApplicationState::from_bytes(&bytes), Some(state));
        assert!(
            (0..bytes.len()).all(|end| ApplicationState::from_bytes(&bytes[..end]).is_none()),
            "a truncated snapshot is refused"
        );
    }
}
