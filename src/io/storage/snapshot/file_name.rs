//! The names of snapshot files. Numbers are hexadecimal with a fixed length, so that the names sort by group and index.
//!
//! | name | file |
//! |---|---|
//! | `GROUP-INDEX-TERM-BYTES-CHECKSUM.snapshot` | complete |
//! | `GROUP-INDEX-TERM-BYTES-CHECKSUM.part` | being received from another node |
//! | `GROUP-INDEX-TERM.part` | being written by this node: its length and checksum are not known yet |
//!
//! The names contain all fields of a [`SnapshotName`], because two nodes can have different files for the same index.
//! With the same name, a received file would replace the one to which this node's log refers.

use super::{Head, SnapshotName};

/// A parsed file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileName {
    Complete(SnapshotName),
    Receiving(SnapshotName),
    Writing { group: u64, index: u64, term: u64 },
}

impl FileName {
    /// The incomplete file of a snapshot that this node takes.
    pub fn for_writing(head: &Head) -> Self {
        Self::Writing { group: head.group, index: head.index, term: head.term }
    }

    /// Parses a name; `None` if it is not that of a snapshot file.
    pub fn parse(text: &str) -> Option<Self> {
        let (stem, suffix) = text.split_once('.')?;
        let fields: Vec<u64> =
            stem.split('-').map(|field| u64::from_str_radix(field, 16).ok()).collect::<Option<_>>()?;
        let name = match (fields.as_slice(), suffix) {
            (&[group, index, term], "part") => Self::Writing { group, index, term },
            (&[group, index, term, bytes, checksum], _) => {
                let name = SnapshotName { group, index, term, bytes, checksum: u32::try_from(checksum).ok()? };
                match suffix {
                    "snapshot" => Self::Complete(name),
                    "part" => Self::Receiving(name),
                    _ => return None,
                }
            }
            _ => return None,
        };
        // Other spellings of the same numbers are not valid names.
        (name.to_string() == text).then_some(name)
    }
}

impl std::fmt::Display for FileName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (name, suffix) = match self {
            Self::Complete(name) => (name, "snapshot"),
            Self::Receiving(name) => (name, "part"),
            Self::Writing { group, index, term } => return write!(f, "{group:016x}-{index:016x}-{term:016x}.part"),
        };
        let SnapshotName { group, index, term, bytes, checksum } = name;
        write!(f, "{group:016x}-{index:016x}-{term:016x}-{bytes:016x}-{checksum:08x}.{suffix}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_the_round_trip_and_other_spellings_are_refused() {
        let name = SnapshotName { group: 1, index: u64::MAX, term: 3, bytes: 400, checksum: 0xabc };
        let all =
            [FileName::Complete(name), FileName::Receiving(name), FileName::Writing { group: 1, index: 2, term: 3 }];
        for name in all {
            assert_eq!(FileName::parse(&name.to_string()), Some(name));
            for foreign in [
                name.to_string().to_uppercase(),
                format!("{name}~"),
                format!("0{name}"),
                name.to_string().replacen("0", "", 1),
                name.to_string().replacen("0", "+", 1),
                name.to_string().replace(".", ".old."),
            ] {
                assert_eq!(FileName::parse(&foreign), None, "{foreign}");
            }
        }
    }

    #[test]
    fn names_sort_by_group_and_index() {
        let text = |group, index| FileName::Complete(SnapshotName { group, index, ..Default::default() }).to_string();
        let mut names = [text(2, 1), text(1, 1 << 40), text(1, 9), text(1, 10)];
        names.sort();
        assert_eq!(names, [text(1, 9), text(1, 10), text(1, 1 << 40), text(2, 1)]);
    }
}
