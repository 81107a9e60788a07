//! Logs a record while the event loop is blocked (rule H4).
//!
//! A thread of its own passes the record to Python's `logging`. The blocking code may hold the GIL, or a lock of the
//! log handler, so a second thread writes the record to standard error if the first does not finish in time.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use aioraft_io::monitor::Monitor;

use crate::exit::attach;
use crate::logging::{LogRecord, Loggers};

/// How long Python's `logging` may take.
const LOGGING_TIMEOUT: Duration = Duration::from_secs(2);

/// Logs `record` without the event loop. Never waits.
///
/// # Errors
/// No thread can be started.
pub fn log(record: LogRecord) -> io::Result<()> {
    spawn(move || {
        let line = format!("WARNING:aioraft.{}:{}\n", record.target, record.message);
        if !try_python_logging(record) {
            // There is no other place in which to report a failure.
            let _ = io::stderr().write_all(line.as_bytes());
        }
    })
}

/// Returns whether `logging` has handled the record in time. After that, it is not passed on any more.
fn try_python_logging(record: LogRecord) -> bool {
    let is_written = Arc::new(Monitor::<bool>::default());
    let shared = Arc::clone(&is_written);
    let spawned = spawn(move || {
        attach(|py| {
            let is_too_late = *shared.lock();
            if !is_too_late && Loggers::new(py).and_then(|loggers| loggers.handle(py, &record)).is_ok() {
                *shared.lock() = true;
                shared.notify();
            }
        });
    });
    let deadline = Instant::now() + LOGGING_TIMEOUT;
    let mut guard = is_written.lock();
    while spawned.is_ok() && !*guard && Instant::now() < deadline {
        guard = is_written.wait(guard, Some(deadline.saturating_duration_since(Instant::now())));
    }
    // Setting the flag makes a thread that still waits for the GIL skip the record, which the caller now writes.
    std::mem::replace(&mut *guard, true)
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("aioraft-stall".to_owned()).spawn(work).map(drop)
}
