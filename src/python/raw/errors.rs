//! Converts raft-rs' errors to Python's exceptions, and back.

#![allow(missing_docs)] // import_exception! takes no docs: see python/aioraft/raw/_errors.py

use pyo3::import_exception;
use pyo3::prelude::*;
use raft::{Error, StorageError};

use crate::interrupts;

import_exception!(aioraft.raw._errors, RawError);
import_exception!(aioraft.raw._errors, CodecError);
import_exception!(aioraft.raw._errors, CompactedError);
import_exception!(aioraft.raw._errors, ConfChangeError);
import_exception!(aioraft.raw._errors, ConfigInvalidError);
import_exception!(aioraft.raw._errors, ConsumedError);
import_exception!(aioraft.raw._errors, LogTemporarilyUnavailableError);
import_exception!(aioraft.raw._errors, PanickedError);
import_exception!(aioraft.raw._errors, ProposalDroppedError);
import_exception!(aioraft.raw._errors, RequestSnapshotDroppedError);
import_exception!(aioraft.raw._errors, SnapshotOutOfDateError);
import_exception!(aioraft.raw._errors, SnapshotTemporarilyUnavailableError);
import_exception!(aioraft.raw._errors, StepLocalMessageError);
import_exception!(aioraft.raw._errors, StepPeerNotFoundError);
import_exception!(aioraft.raw._errors, UnavailableError);

/// The exception for `error`.
pub fn to_py(error: Error) -> PyErr {
    match error {
        Error::Store(error) => storage_error_to_py(&error),
        Error::StepLocalMsg => StepLocalMessageError::new_err(
            "nodes never send each other messages of this type: call the method of RawNode for this purpose",
        ),
        Error::StepPeerNotFound => {
            StepPeerNotFoundError::new_err("the message comes from a node that is no longer a member: ignore it")
        }
        Error::ProposalDropped => ProposalDroppedError::new_err(
            "the proposal was dropped: there is no leader, the leader is transferring its leadership or was removed, \
             or too much is uncommitted; try again later",
        ),
        Error::ConfigInvalid(reason) => ConfigInvalidError::new_err(reason),
        Error::ConfChangeError(reason) => ConfChangeError::new_err(reason),
        Error::RequestSnapshotDropped => RequestSnapshotDroppedError::new_err(
            "no snapshot was requested: there is no leader, this node leads, its last entry is from an earlier term, \
             or a snapshot is already requested",
        ),
        Error::CodecError(error) => CodecError::new_err(error.to_string()),
        other => RawError::new_err(other.to_string()),
    }
}

fn storage_error_to_py(error: &StorageError) -> PyErr {
    let text = error.to_string();
    match error {
        StorageError::Compacted => CompactedError::new_err(text),
        StorageError::Unavailable => UnavailableError::new_err(text),
        StorageError::LogTemporarilyUnavailable => LogTemporarilyUnavailableError::new_err(text),
        StorageError::SnapshotOutOfDate => SnapshotOutOfDateError::new_err(text),
        StorageError::SnapshotTemporarilyUnavailable => SnapshotTemporarilyUnavailableError::new_err(text),
        StorageError::Other(_) => RawError::new_err(text),
    }
}

/// The class and the text of an exception, such as "OSError: no space left".
pub fn describe(py: Python<'_>, error: &PyErr) -> String {
    let class = error.get_type(py).qualname().map_or_else(|_| "?".to_owned(), |name| interrupts::text_of(&name));
    format!("{class}: {}", interrupts::text_of(error.value(py)))
}

/// Converts an exception of a Python storage to raft-rs' error. `None` if raft-rs has no such error.
pub fn to_storage_error(py: Python<'_>, error: &PyErr) -> Option<StorageError> {
    if error.is_instance_of::<CompactedError>(py) {
        Some(StorageError::Compacted)
    } else if error.is_instance_of::<LogTemporarilyUnavailableError>(py) {
        Some(StorageError::LogTemporarilyUnavailable)
    } else if error.is_instance_of::<UnavailableError>(py) {
        Some(StorageError::Unavailable)
    } else if error.is_instance_of::<SnapshotOutOfDateError>(py) {
        Some(StorageError::SnapshotOutOfDate)
    } else if error.is_instance_of::<SnapshotTemporarilyUnavailableError>(py) {
        Some(StorageError::SnapshotTemporarilyUnavailable)
    } else {
        None
    }
}
