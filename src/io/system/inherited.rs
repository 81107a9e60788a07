//! Closes the files and sockets of a node in forked children, which inherit them.
//!
//! Otherwise, even after the node has ended, its port and its data directory would stay in use, its connections would
//! stay open, and its deleted files would take disk space, until the child ends.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::SockRef;

/// The write timeout by which a forked child recognises a node's sockets: 51 years. It has no effect, because these
/// sockets never block. On Linux an accepted socket inherits it from its listener, but not on macOS.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1_634_299_762);

/// The directory that lists the descriptors of this process.
const DESCRIPTORS_DIR: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

/// A descriptor, with the device and the inode of its file.
pub type OpenFile = (RawFd, (u64, u64));

/// Marks a socket, so that forked children close it. The socket must be non-blocking.
pub(crate) fn mark(socket: &impl AsFd) {
    // If this fails, the socket still works.
    let _ = SockRef::from(socket).set_write_timeout(Some(MARKER_TIMEOUT));
}

/// Called in a forked child: closes all marked sockets, and `files`. Returns the regular files that stay open.
///
/// The closed descriptors then refer to `/dev/null`. So the objects in the child's memory that own a descriptor can
/// close it later, without closing another file that has reused the number.
///
/// # Errors
/// The system does not list the descriptors, or has no `/dev/null`: then nothing is closed. Or a descriptor cannot be
/// replaced: then the remaining ones stay open.
pub fn release_files(files: impl IntoIterator<Item = PathBuf>) -> io::Result<Vec<OpenFile>> {
    let dev_null = File::options().read(true).write(true).open("/dev/null")?;
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let files = files.into_iter().filter_map(|path| fs::metadata(path).ok().map(id)).collect::<BTreeSet<_>>();
    let numbers = fs::read_dir(DESCRIPTORS_DIR)?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let mut kept = Vec::new();
    for number in numbers.collect::<Vec<RawFd>>() {
        // SAFETY: the descriptor was just listed as open, and a forked child has no other thread that could close it.
        // The one exception is the descriptor that `read_dir` used. It is closed by now, so the calls below fail on it.
        // If a fork is noticed late, other threads may run. Their descriptors are only looked at, and never replaced.
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        let is_marked = SockRef::from(&descriptor).write_timeout().is_ok_and(|timeout| timeout == Some(MARKER_TIMEOUT));
        // SAFETY: as above. `file` is never dropped, so the descriptor stays open.
        let file = ManuallyDrop::new(unsafe { File::from_raw_fd(number) });
        let regular_file = file.metadata().ok().filter(fs::Metadata::is_file).map(id);
        if is_marked || regular_file.is_some_and(|file| files.contains(&file)) {
            // SAFETY: as above.
            let mut descriptor = ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(number) });
            rustix::io::dup2(&dev_null, &mut descriptor)?;
        } else if let Some(file) = regular_file {
            kept.push((number, file));
        }
    }
    Ok(kept)
}

/// The files that a node has open in its data directory.
pub fn files_in(data_dir: &Path) -> Vec<PathBuf> {
    let list = |dir: &str| fs::read_dir(data_dir.join(dir)).into_iter().flatten().flatten().map(|entry| entry.path());
    let own = ["LOCK", "guard", crate::driver::work_mark::FILE_NAME].map(|name| data_dir.join(name));
    own.into_iter().chain(list("log")).chain(list("snapshots")).collect()
}
