//! Waits while the process has no free file descriptor, as during a surge of connections to its web server.
//!
//! Opening a file has changed nothing if it fails for that reason. So it can be retried, unlike a write or an fsync
//! (rule P8).
//!
//! Only a thread that has called [`allow_waiting`] waits: a driver must not block, and a tool reports the error.

use std::cell::OnceCell;
use std::io;
use std::time::Duration;

use crate::storage::StorageError;

/// The backoff between two attempts.
pub const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The advice in each warning about a shortage.
pub const REMEDY: &str = "raise the limit on open files (LimitNOFILE, ulimit -n)";

/// The errors for the limit of the process, and for that of the system.
#[cfg(unix)]
const SHORTAGE_CODES: [i32; 2] = [rustix::io::Errno::MFILE.raw_os_error(), rustix::io::Errno::NFILE.raw_os_error()];
/// `ERROR_TOO_MANY_OPEN_FILES`.
#[cfg(windows)]
const SHORTAGE_CODES: [i32; 1] = [4];

thread_local! {
    static MAY_WAIT: OnceCell<Box<dyn Fn() -> bool>> = const { OnceCell::new() };
}

/// Whether `error` means that no descriptor is free.
pub fn is_shortage(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| SHORTAGE_CODES.contains(&code))
}

/// Whether a shortage has caused `error`.
pub fn is_caused_by_shortage(error: &StorageError) -> bool {
    matches!(error, StorageError::Io { source, .. } | StorageError::SnapshotFailed { source, .. } if is_shortage(source))
}

/// Finds a shortage in the message of a panic from `unwrap`, or in another `Debug` output.
pub fn shortage_in(text: &str) -> Option<io::Error> {
    let code = SHORTAGE_CODES.into_iter().find(|code| text.contains(&format!("Os {{ code: {code},")));
    code.map(io::Error::from_raw_os_error)
}

/// Lets [`retry`] block the calling thread for as long as `may_wait` returns true.
pub fn allow_waiting(may_wait: impl Fn() -> bool + 'static) {
    MAY_WAIT.with(|cell| {
        cell.get_or_init(|| Box::new(may_wait));
    });
}

/// Calls `open` again while it fails for lack of descriptors, and this thread may wait.
pub fn retry<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut has_warned = false;
    loop {
        match open() {
            Err(error) if is_shortage(&error) && may_wait() => {
                if !has_warned {
                    tracing::warn!("the log cannot open a file ({error}), so writes wait: {REMEDY}");
                    has_warned = true;
                }
                std::thread::sleep(RETRY_DELAY);
            }
            outcome => return outcome,
        }
    }
}

fn may_wait() -> bool {
    MAY_WAIT.with(|cell| cell.get().is_some_and(|may_wait| may_wait()))
}
