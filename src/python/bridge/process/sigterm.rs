//! Defers termination by SIGTERM for a bounded time, in which `aioraft.sync` closes its nodes.
//!
//! A handler in Python cannot do that. It waits until the main thread returns from C, only that thread can install it,
//! and a program that finds it takes it for one that ends the process. Python does not see this handler, and any
//! `signal.signal` replaces it.

use std::time::Duration;

use pyo3::prelude::*;

/// Let SIGTERM end this process only after `seconds`, unless the signal has a handler. Return a descriptor from which
/// one byte can be read once it has arrived; None if nothing was changed. Raises OSError. Private.
#[pyfunction]
#[pyo3(signature = (seconds: "int"))]
pub fn defer_sigterm(seconds: u64) -> PyResult<Option<i32>> {
    Ok(system::defer(Duration::from_secs(seconds))?)
}

/// Whether `defer_sigterm` is in force in this process. Private.
#[pyfunction]
pub fn is_sigterm_deferred() -> bool {
    system::is_deferred()
}

/// End this process now, as SIGTERM does. Private.
#[pyfunction]
pub fn end_by_sigterm() {
    system::end()
}

#[cfg(unix)]
mod system {
    use std::io::{self, Read};
    use std::os::fd::IntoRawFd;
    use std::os::unix::net::UnixStream;
    use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering::SeqCst};
    use std::time::Duration;
    use std::{mem, process, ptr, thread};

    use libc::{SIG_DFL, SIGTERM, c_int, sighandler_t};

    /// The process whose threads read what is written to [`WRITER`]. A forked child has the handler, but not those.
    static OWNER: AtomicU32 = AtomicU32::new(0);
    static WRITER: AtomicI32 = AtomicI32::new(-1);
    /// When the first SIGTERM arrived, by [`monotonic_ms`]; 0 until then.
    static FIRST_SIGNAL_MS: AtomicU64 = AtomicU64::new(0);

    /// A SIGTERM this soon after the first one is a duplicate: systemd signals every process of a service, and a parent
    /// process may then signal its children again.
    const DUPLICATE_WINDOW_MS: u64 = 1000;

    /// Installs the handler, and starts a thread that ends the process `grace` after the signal. Returns as
    /// `defer_sigterm`.
    pub fn defer(grace: Duration) -> io::Result<Option<i32>> {
        // The program's own handler must stay. Ours, if inherited through a fork, needs new threads.
        if is_deferred() || ![SIG_DFL, own_handler()].contains(&handler()) {
            return Ok(None);
        }
        let (reader, writer) = UnixStream::pair()?;
        let mut own_reader = reader.try_clone()?;
        // This thread needs no GIL, which the main thread may keep for ever.
        thread::Builder::new().name("aioraft-sigterm".to_owned()).spawn(move || {
            if own_reader.read_exact(&mut [0]).is_ok() {
                thread::sleep(grace);
                end();
            }
        })?;
        WRITER.store(writer.into_raw_fd(), SeqCst);
        FIRST_SIGNAL_MS.store(0, SeqCst);
        OWNER.store(process::id(), SeqCst);
        // SAFETY: the handler calls only functions that are async-signal-safe.
        unsafe { libc::signal(SIGTERM, own_handler()) };
        Ok(Some(reader.into_raw_fd()))
    }

    pub fn is_deferred() -> bool {
        handler() == own_handler() && OWNER.load(SeqCst) == process::id() && FIRST_SIGNAL_MS.load(SeqCst) == 0
    }

    /// Ends the process by SIGTERM's default action. The signal is unblocked first, because it is blocked in its
    /// handler.
    pub fn end() -> ! {
        // SAFETY: the set is initialised before its use, and the other calls take no pointers.
        unsafe {
            let mut none = mem::zeroed();
            libc::sigemptyset(&mut none);
            libc::signal(SIGTERM, SIG_DFL);
            libc::pthread_sigmask(libc::SIG_SETMASK, &none, ptr::null_mut());
            libc::raise(SIGTERM);
            libc::_exit(128 + SIGTERM) // process 1 of a container ignores the signal
        }
    }

    /// Wakes the timer thread and the reader of the descriptor. A later SIGTERM that is no duplicate, or one in a
    /// forked child, ends the process at once.
    extern "C" fn on_sigterm(_: c_int) {
        if handler() != own_handler() {
            return; // a later handler calls the one that it has replaced
        }
        if OWNER.load(SeqCst) != process::id() {
            end();
        }
        let now_ms = monotonic_ms();
        if let Err(first_ms) = FIRST_SIGNAL_MS.compare_exchange(0, now_ms, SeqCst, SeqCst) {
            if now_ms.saturating_sub(first_ms) < DUPLICATE_WINDOW_MS {
                return;
            }
            end();
        }
        let wakes = [0_u8; 2]; // one for each of the two threads

        // SAFETY: the buffer has this length.
        if unsafe { libc::write(WRITER.load(SeqCst), wakes.as_ptr().cast(), wakes.len()) } < 0 {
            end();
        }
    }

    /// The monotonic clock, which is never 0. Unlike `Instant::now`, this is guaranteed to be async-signal-safe.
    fn monotonic_ms() -> u64 {
        // SAFETY: all zeros are a valid `timespec`, and the call only writes to it.
        let time = unsafe {
            let mut time: libc::timespec = mem::zeroed();
            libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut time);
            time
        };
        (time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000).max(1)
    }

    fn own_handler() -> sighandler_t {
        on_sigterm as extern "C" fn(c_int) as sighandler_t
    }

    fn handler() -> sighandler_t {
        // SAFETY: all zeros are a valid `sigaction`, and without a new action the call changes nothing.
        unsafe {
            let mut action: libc::sigaction = mem::zeroed();
            libc::sigaction(SIGTERM, ptr::null(), &mut action);
            action.sa_sigaction
        }
    }
}

/// No other process can send this signal.
#[cfg(not(unix))]
mod system {
    pub fn defer(_: std::time::Duration) -> std::io::Result<Option<i32>> {
        Ok(None)
    }

    pub fn is_deferred() -> bool {
        false
    }

    pub fn end() -> ! {
        std::process::exit(3) // as the C runtime does
    }
}
