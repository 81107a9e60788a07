//! *Shortcuts* apply the commonest commands straight to the rows, many entries in one call.
//!
//! `python/aioraft/objects/_replica/_shortcuts.py` says when a replica may take one. A shortcut stops before the first
//! entry that needs anything else, without having changed anything for that entry.

mod gets;
mod publishes;
mod puts;

use pyo3::prelude::*;
use pyo3::types::PyList;

pub use self::gets::read_get;
pub use self::publishes::PublishShortcut;
pub use self::puts::PutShortcut;
use crate::bridge::entry::Entry;

/// One call applies no more entries, so that a replica can look at its clock in between.
const ENTRIES_MAX: usize = 256;

/// Calls `apply` with the arguments of each entry from `start` on, while that has the header `head`, is before the
/// replicated time `due`, and `apply` returns true. Returns how many were applied.
fn apply_while(
    entries: &Bound<'_, PyList>,
    start: usize,
    due: f64,
    head: &[u8],
    mut apply: impl FnMut(&Entry, &[u8]) -> PyResult<bool>,
) -> PyResult<usize> {
    let mut count = 0;
    for position in (start..entries.len()).take(ENTRIES_MAX) {
        let entry = entries.get_item(position)?.cast_into::<Entry>()?;
        let entry = entry.get();
        match entry.object_command_before(entries.py(), due).and_then(|command| command.strip_prefix(head)) {
            Some(arguments) if apply(entry, arguments)? => count += 1,
            _ => break,
        }
    }
    Ok(count)
}
