//! `recover`: continues a cluster that has lost its majority permanently, from the data directory of one node.

use std::path::PathBuf;

use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::bridge::convert::errors::RaftError;
use crate::driver::recover::{Recovery, preview, recover as recover_directory};
use crate::hints::AnyDict;

/// Make the node of a data directory the only member of its cluster. With `foresee`, change nothing, and return what
/// this would do. A copy of the directory is kept in the directory `copies`; with None, beside the directory. The
/// result has the keys of `aioraft recover --json`, and the members' recorded "addresses" by ID. Private: use
/// `aioraft recover`, which first checks that no member is running.
///
/// Releases the GIL. Raises RaftError if it cannot be done; nothing has changed then.
#[pyfunction]
#[pyo3(signature = (data_dir: "str", *, foresee: "bool", copies: "str | None" = None))]
pub fn recover<'py>(
    py: Python<'py>,
    data_dir: PathBuf,
    foresee: bool,
    copies: Option<PathBuf>,
) -> PyResult<AnyDict<'py>> {
    let done = py.detach(|| match foresee {
        true => preview(&data_dir),
        false => recover_directory(&data_dir, copies.as_deref()),
    });
    let Recovery {
        id,
        cluster,
        lost,
        addresses,
        commit,
        last_index,
        last_term,
        last_wall_ns,
        groups_without_replica,
        copy,
    } = done.map_err(|error| RaftError::new_err(error.to_string()))?;
    let dict = PyDict::new(py);
    dict.set_item("id", id)?;
    dict.set_item("cluster", cluster)?;
    dict.set_item("lost", lost)?;
    dict.set_item("addresses", addresses)?;
    dict.set_item("commit", commit)?;
    dict.set_item("last_index", last_index)?;
    dict.set_item("last_term", last_term)?;
    dict.set_item("last_wall_ns", (last_wall_ns > 0).then_some(last_wall_ns))?;
    dict.set_item("groups_without_copy", groups_without_replica)?;
    dict.set_item("copy", copy.map(|copy| copy.display().to_string()))?;
    Ok(AnyDict(dict))
}
