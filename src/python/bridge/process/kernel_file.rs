//! Reads the files in which the kernel reports a process's memory.

use pyo3::prelude::*;

/// Return the text of a file in /proc or /sys, or None if it cannot be read. This keeps the GIL: otherwise the event
/// loop would wait for a busy thread at each of the system calls. Private.
#[pyfunction]
#[pyo3(signature = (path: "str"))]
pub fn read_kernel_file(path: std::path::PathBuf) -> Option<String> {
    std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}
