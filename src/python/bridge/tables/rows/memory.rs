//! Takes and frees the memory of rows without aborting the process or stalling its event loop.

use std::sync::atomic::{AtomicUsize, Ordering};

use pyo3::PyResult;
use pyo3::exceptions::PyMemoryError;

/// About what a row takes besides its key and value.
const ROW_BYTES: usize = 200;

const PROBE_INTERVAL_BYTES: usize = 256 << 10;

/// Freeing this much in small rows takes about a millisecond.
const FREED_IN_PLACE_BYTES_MAX: usize = 4 << 20;

/// glibc aborts the process if a new thread gets no memory from the kernel. A smaller probe might come from the heap.
const THREAD_HEADROOM_BYTES: usize = 33 << 20;

/// Raises MemoryError if the process is about to run out of memory. Call it before storing a row with `content_bytes`:
/// Rust's collections abort the process when an allocation fails, whereas a MemoryError stops only the node.
pub fn check_memory(content_bytes: usize) -> PyResult<()> {
    // Without a GIL, two threads can lose an addition. That only delays a probe, whose margin is eight intervals.
    static UNPROBED_BYTES: AtomicUsize = AtomicUsize::new(0);
    let mut unprobed_bytes = UNPROBED_BYTES.load(Ordering::Relaxed) + content_bytes + ROW_BYTES;
    if unprobed_bytes > PROBE_INTERVAL_BYTES {
        if !can_allocate(content_bytes + 8 * PROBE_INTERVAL_BYTES) {
            return Err(PyMemoryError::new_err("no memory for a row of a Table: raise the process's limit"));
        }
        unprobed_bytes = 0;
    }
    UNPROBED_BYTES.store(unprobed_bytes, Ordering::Relaxed);
    Ok(())
}

/// Allocates `bytes` and frees them again. `black_box` keeps the compiler from removing the allocation.
fn can_allocate(bytes: usize) -> bool {
    let mut probe = Vec::<u8>::new();
    let reserved = probe.try_reserve_exact(bytes);
    std::hint::black_box(probe);
    reserved.is_ok()
}

/// Frees `garbage`, on a thread of its own if it is large.
pub fn discard(garbage: impl Send + 'static, rows: usize, content_bytes: usize) {
    if rows * ROW_BYTES + content_bytes > FREED_IN_PLACE_BYTES_MAX && can_allocate(THREAD_HEADROOM_BYTES) {
        // If no thread can be started, the closure is dropped here, and the garbage with it.
        let _ = std::thread::Builder::new().name("aioraft-free".into()).stack_size(128 << 10).spawn(|| drop(garbage));
    }
}
