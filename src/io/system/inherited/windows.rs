//! Keeps the sockets of a node from child processes on Windows. There is no fork, and a child inherits no files.

use std::io;
use std::os::windows::io::AsRawSocket;
use std::path::{Path, PathBuf};

use windows_sys::Win32::Foundation::{HANDLE, HANDLE_FLAG_INHERIT, SetHandleInformation};

/// A descriptor, with the device and the inode of its file.
pub type OpenFile = (i32, (u64, u64));

/// Keeps children from inheriting a socket. They could inherit one that was made as a duplicate.
pub(crate) fn mark(socket: &impl AsRawSocket) {
    // SAFETY: the socket is open as long as it is borrowed. If this fails, it still works.
    unsafe { SetHandleInformation(socket.as_raw_socket() as HANDLE, HANDLE_FLAG_INHERIT, 0) };
}

/// A child has nothing to close.
pub fn release_files(_: impl IntoIterator<Item = PathBuf>) -> io::Result<Vec<OpenFile>> {
    Ok(Vec::new())
}

/// The files in a data directory that a child inherits: none.
pub fn files_in(_data_dir: &Path) -> Vec<PathBuf> {
    Vec::new()
}
