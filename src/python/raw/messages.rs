//! The protobuf messages of raft-rs as Python classes.

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};

use prost::Message as _;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyType};
use raft::eraftpb;

use super::enums::{ConfChangeTransition, ConfChangeType, EntryType, Enumerated, Member, MessageType};
use super::errors::CodecError;
use super::fields::shown;
use crate::hints::{Bytes, Many};

/// The Python type of a message's field.
trait Field<'a, Inner>: Sized {
    /// Reads the field.
    fn from_inner(inner: &'a Inner) -> Self;

    /// Converts a value for the field.
    fn into_inner(self) -> Inner;

    /// Whether raft-rs knows all enum values in the field. It panics at unknown ones.
    fn has_known_values(_: &Inner) -> bool {
        true
    }
}

macro_rules! identity_fields {
    ($($type:ty),*) => {$(
        impl Field<'_, $type> for $type {
            fn from_inner(inner: &$type) -> Self {
                inner.clone()
            }

            fn into_inner(self) -> $type {
                self
            }
        }
    )*};
}

identity_fields!(u64, i64, bool);

impl Field<'_, Vec<u64>> for Many<u64> {
    fn from_inner(inner: &Vec<u64>) -> Self {
        Self(inner.clone())
    }

    fn into_inner(self) -> Vec<u64> {
        self.0
    }
}

impl<'a> Field<'a, Vec<u8>> for Bytes<'a> {
    fn from_inner(inner: &'a Vec<u8>) -> Self {
        Self(Cow::Borrowed(inner))
    }

    fn into_inner(self) -> Vec<u8> {
        self.0.into_owned()
    }
}

impl<E: Enumerated> Field<'_, i32> for Member<E> {
    fn from_inner(inner: &i32) -> Self {
        Self::new(*inner).unwrap_or_else(Self::first)
    }

    fn into_inner(self) -> i32 {
        self.number()
    }

    fn has_known_values(inner: &i32) -> bool {
        Self::new(*inner).is_some()
    }
}

macro_rules! messages {
    ($(
        $(#[$class_doc:meta])*
        $name:ident $([$freelist:literal])?: $proto:ty {
            $($(#[$doc:meta])* $field:ident ($inner:ident): $type:ty,)*
        }
    )*) => {$(
        $(#[$class_doc])*
        #[pyclass(frozen, $(freelist = $freelist,)? module = "aioraft.raw", from_py_object)]
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name(pub $proto);

        impl Field<'_, Vec<$proto>> for Many<$name> {
            fn from_inner(inner: &Vec<$proto>) -> Self {
                Self(inner.iter().cloned().map($name).collect())
            }

            fn into_inner(self) -> Vec<$proto> {
                self.0.into_iter().map(|one| one.0).collect()
            }

            fn has_known_values(inner: &Vec<$proto>) -> bool {
                inner.iter().all($name::has_known_enums)
            }
        }

        // Empty messages are omitted, as in raft-rs.
        impl Field<'_, Option<$proto>> for $name {
            fn from_inner(inner: &Option<$proto>) -> Self {
                Self(inner.clone().unwrap_or_default())
            }

            fn into_inner(self) -> Option<$proto> {
                Some(self.0).filter(|inner| *inner != <$proto>::default())
            }

            fn has_known_values(inner: &Option<$proto>) -> bool {
                inner.iter().all($name::has_known_enums)
            }
        }

        impl $name {
            fn has_known_enums(inner: &$proto) -> bool {
                $(<$type as Field<'_, _>>::has_known_values(&inner.$inner))&&*
            }
        }

        #[pymethods]
        impl $name {
            #[new]
            #[pyo3(signature = (*, $($field = None),*))]
            #[allow(clippy::too_many_arguments)]
            fn new($($field: Option<$type>),*) -> Self {
                let mut inner = <$proto>::default();
                $(if let Some(value) = $field {
                    inner.$inner = value.into_inner();
                })*
                Self(inner)
            }

            /// Return a copy with new values for the given fields.
            #[pyo3(signature = (*, $($field = None),*))]
            #[allow(clippy::too_many_arguments)]
            fn replace(&self, $($field: Option<$type>),*) -> Self {
                let mut inner = self.0.clone();
                $(if let Some(value) = $field {
                    inner.$inner = value.into_inner();
                })*
                Self(inner)
            }

            $(
                $(#[$doc])*
                #[getter]
                fn $field(&self) -> $type {
                    Field::from_inner(&self.0.$inner)
                }
            )*

            /// Return the protobuf encoding, with the same bytes as raft-rs writes.
            fn encode<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
                PyBytes::new(py, &self.0.encode_to_vec())
            }

            /// Return the message with this protobuf encoding, which any implementation may have written. Raises
            /// `CodecError`.
            #[classmethod]
            fn decode(_class: &Bound<'_, PyType>, data: Bytes<'_>) -> PyResult<Self> {
                let inner = <$proto>::decode(&*data.0)
                    .map_err(|error| CodecError::new_err(format!("this is not a valid {}: {error}", stringify!($name))))?;
                if !Self::has_known_enums(&inner) {
                    return Err(CodecError::new_err(format!(
                        "this {} has a type that this version does not know",
                        stringify!($name)
                    )));
                }
                Ok(Self(inner))
            }

            /// Whether all fields are equal.
            fn __eq__(&self, other: &Bound<'_, Self>) -> bool {
                self.0 == other.get().0
            }

            /// The hash of all fields.
            fn __hash__(&self) -> u64 {
                let mut hasher = DefaultHasher::new();
                self.0.encode_to_vec().hash(&mut hasher);
                hasher.finish()
            }

            /// The fields that are not 0 or empty. Long values are truncated.
            fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
                let default = <$proto>::default();
                let mut fields = Vec::new();
                $(if self.0.$inner != default.$inner {
                    let value: $type = Field::from_inner(&self.0.$inner);
                    fields.push(format!("{}={}", stringify!($field), shown(py, value)?));
                })*
                Ok(format!("{}({})", stringify!($name), fields.join(", ")))
            }

            /// For pickle and copy.
            #[pyo3(signature = () -> "tuple[Any, tuple[bytes]]")]
            fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<(Bound<'py, PyAny>, (Bound<'py, PyBytes>,))> {
                Ok((slf.get_type().getattr("decode")?, (slf.get().encode(slf.py()),)))
            }
        }
    )*};
}

messages! {
    /// An entry of the log. Fields that are not given are 0 or empty.
    Entry: eraftpb::Entry {
        /// The type of `data`: a command, or an encoded membership change.
        entry_type (entry_type): Member<EntryType>,
        /// The term of the leader that appended it.
        term (term): u64,
        /// The entry's index in the log.
        index (index): u64,
        /// The proposed data. It is empty in the first entry of a leader's term and in an entry that leaves a joint
        /// configuration, so check `entry_type` first.
        data (data): Bytes<'_>,
        /// The context that was proposed with the data.
        context (context): Bytes<'_>,
        /// Unused.
        sync_log (sync_log): bool,
    }

    /// The state of a node that must be durable before the messages that depend on it are sent (Figure 2 of the paper).
    HardState: eraftpb::HardState {
        /// The latest term that the node has seen.
        term (term): u64,
        /// The candidate that got the node's vote in that term, or 0.
        vote (vote): u64,
        /// The highest index that the node knows to be committed.
        commit (commit): u64,
    }

    /// The members. With `voters_outgoing` this is a joint configuration, which needs a majority of both sets of voters
    /// (section 6).
    ConfState: eraftpb::ConfState {
        /// The ids of the voters.
        voters (voters): Many<u64>,
        /// The ids of the learners, which get the log but have no vote.
        learners (learners): Many<u64>,
        /// In a joint configuration, the ids of the old voters.
        voters_outgoing (voters_outgoing): Many<u64>,
        /// The ids of old voters that become learners when the joint configuration is left.
        learners_next (learners_next): Many<u64>,
        /// Whether the leader leaves the joint configuration automatically.
        auto_leave (auto_leave): bool,
    }

    /// The position and the members of a snapshot.
    SnapshotMetadata: eraftpb::SnapshotMetadata {
        /// The members at `index`.
        conf_state (conf_state): ConfState,
        /// Index of the last entry that the snapshot contains.
        index (index): u64,
        /// Term of that entry.
        term (term): u64,
    }

    /// A snapshot of the application's state. It replaces the log up to its index (section 7).
    Snapshot: eraftpb::Snapshot {
        /// The application's state, or a reference to it.
        data (data): Bytes<'_>,
        /// The snapshot's position and members.
        metadata (metadata): SnapshotMetadata,
    }

    /// A message between nodes. Which fields are used depends on `msg_type`.
    // Most messages are short-lived, so the memory of up to 1024 is reused.
    Message [1024]: eraftpb::Message {
        /// The message's type.
        msg_type (msg_type): Member<MessageType>,
        /// The receiver's ID.
        to (to): u64,
        /// The sender's ID.
        from_ (from): u64,
        /// The sender's term; 0 in messages that a node sends to itself.
        term (term): u64,
        /// The term of the entry at `index`.
        log_term (log_term): u64,
        /// Index of the entry before `entries`, or of the entry that is acknowledged or refused.
        index (index): u64,
        /// The entries to append or to propose.
        entries (entries): Many<Entry>,
        /// The sender's commit index.
        commit (commit): u64,
        /// In vote requests and their answers, the term of the entry at the commit index.
        commit_term (commit_term): u64,
        /// A snapshot, if the sender no longer has the entries that the receiver needs.
        snapshot (snapshot): Snapshot,
        /// The lowest index of a snapshot that a follower requests.
        request_snapshot (request_snapshot): u64,
        /// Whether this is a refusal.
        reject (reject): bool,
        /// In a refusal, the highest index at which the logs may agree.
        reject_hint (reject_hint): u64,
        /// The context of a read, or the reason of a request for votes.
        context (context): Bytes<'_>,
        /// `priority` in older versions.
        deprecated_priority (deprecated_priority): u64,
        /// The candidate's priority.
        priority (priority): i64,
    }

    /// A change of one member, in the older format.
    ConfChange: eraftpb::ConfChange {
        /// The type of the change.
        change_type (change_type): Member<ConfChangeType>,
        /// The member's id.
        node_id (node_id): u64,
        /// Data of the application, such as an address.
        context (context): Bytes<'_>,
        /// A number for the application.
        id (id): u64,
    }

    /// The change of one member in a `ConfChangeV2`.
    ConfChangeSingle: eraftpb::ConfChangeSingle {
        /// The type of the change.
        change_type (change_type): Member<ConfChangeType>,
        /// The member's id.
        node_id (node_id): u64,
    }

    /// A change of any number of members, with joint consensus if it needs that (section 6). If `changes` is empty and
    /// `transition` is `AUTO`, it makes the cluster leave its joint configuration.
    ConfChangeV2: eraftpb::ConfChangeV2 {
        /// Whether the change uses a joint configuration, and whether the leader leaves it automatically.
        transition (transition): Member<ConfChangeTransition>,
        /// The changes of the members.
        changes (changes): Many<ConfChangeSingle>,
        /// Data of the application.
        context (context): Bytes<'_>,
    }
}

/// Sorts the ids of a conf state. raft-rs keeps them in sets.
pub fn sorted_conf_state(mut state: eraftpb::ConfState) -> ConfState {
    for ids in [&mut state.voters, &mut state.learners, &mut state.voters_outgoing, &mut state.learners_next] {
        ids.sort_unstable();
    }
    ConfState(state)
}

/// Whether the entries have consecutive indexes from `first` on.
pub fn are_contiguous(entries: &[eraftpb::Entry], first: u64) -> bool {
    entries.iter().zip(first..).all(|(entry, index)| entry.index == index)
}

/// Converts entries for raft-rs.
pub fn unwrap_entries(entries: Many<Entry>) -> Vec<eraftpb::Entry> {
    entries.into_inner()
}
