//! Functions for backups: they start a new cluster from one, check it, or read it.

use std::path::PathBuf;

use pyo3::prelude::*;
use pyo3::types::PyDict;

use super::chunks::Chunks;
use super::errors::{ConfigError, RaftError};
use crate::driver::restore::{check, restore as restore_into, Founder, Restored};
use crate::engine::snapshot::Meta;
use crate::engine::NodeId;
use crate::hints::AnyDict;
use crate::storage::snapshot::backup;

/// Write the state in the backup `file` into an empty directory, for the only member of a new cluster. Return what
/// `aioraft restore --json` prints. Private: use `aioraft restore`.
///
/// Releases the GIL. Raises ConfigError if the directory is not empty or cannot be written, and RaftError for anything
/// else; nothing has changed then.
#[pyfunction]
#[pyo3(signature = (file: "str", data_dir: "str", *, id: "int", cluster: "str"))]
pub fn restore<'py>(
    py: Python<'py>,
    file: PathBuf,
    data_dir: PathBuf,
    id: NodeId,
    cluster: String,
) -> PyResult<AnyDict<'py>> {
    let founder = Founder { id, cluster };
    let done = py.detach(|| restore_into(&file, &data_dir, &founder));
    let restored = done.map_err(|error| match error.is_directory_error() {
        true => ConfigError::new_err(error.to_string()),
        false => RaftError::new_err(error.to_string()),
    })?;
    let dict = PyDict::new(py);
    dict.set_item("id", founder.id)?;
    dict.set_item("cluster", founder.cluster)?;
    describe(dict, Some(restored.begin), restored)
}

/// Make all checks of the backup `file` that `restore` makes, and write nothing. Return its "index", "former", "groups"
/// and "groups_without_copy", as `restore` does. Private: use `aioraft restore --check`.
///
/// Releases the GIL. Raises RaftError if the backup could not be restored.
#[pyfunction]
#[pyo3(signature = (file: "str"))]
pub fn check_backup(py: Python<'_>, file: PathBuf) -> PyResult<AnyDict<'_>> {
    let restored = py.detach(|| check(&file)).map_err(|error| RaftError::new_err(error.to_string()))?;
    describe(PyDict::new(py), None, restored)
}

/// Adds what a backup holds to `dict`, in the order of `aioraft restore --json`. Only a written log has a `begin`.
fn describe(dict: Bound<'_, PyDict>, begin: Option<u64>, restored: Restored) -> PyResult<AnyDict<'_>> {
    let Restored { index, former, groups, groups_without_copy, .. } = restored;
    dict.set_item("index", index)?;
    if let Some(begin) = begin {
        dict.set_item("begin", begin)?;
    }
    dict.set_item("former", former)?;
    dict.set_item("groups", groups)?;
    dict.set_item("groups_without_copy", groups_without_copy)?;
    Ok(AnyDict(dict))
}

/// Return the name of the cluster in the backup `file`; None if it has none, or cannot be read. Private.
#[pyfunction]
#[pyo3(signature = (file: "str"))]
pub fn cluster_of_backup(py: Python<'_>, file: PathBuf) -> Option<String> {
    py.detach(|| backup::cluster_of(&file))
}

/// Check every byte of a backup. Return the chunks of the application's state in one group, and the replicated time of
/// that state in nanoseconds. Private: use `aioraft export`.
///
/// By default this is the first group, which every cluster has. With `other`, it is the group that follows it in the
/// file: for `--group`, `aioraft export` takes a backup of only these two groups.
///
/// Releases the GIL. Raises RaftError if the backup is incomplete or damaged, or has no other group.
#[pyfunction]
#[pyo3(signature = (file: "str", other: "bool" = false))]
pub fn read_backup(py: Python<'_>, file: PathBuf, other: bool) -> PyResult<(Chunks, u64)> {
    let opened = py.detach(|| {
        let backup = backup::open(&file).map_err(|error| error.to_string())?;
        if !other {
            return Ok(backup.first);
        }
        match backup.open_group(0) {
            Some(opened) => opened.map_err(|error| error.to_string()),
            None if backup.missing.removed.is_empty() => Err("the backup contains no other group".to_owned()),
            None => Err("the group was removed while the backup was taken".to_owned()),
        }
    });
    let opened = opened.map_err(RaftError::new_err)?;
    let meta = Meta::decode(&opened.head().meta).map_err(|error| RaftError::new_err(error.to_string()))?;
    Ok((Chunks::new(opened.chunks()), meta.timestamp_ns))
}
