//! The asyncio machinery: futures, and waking the event loop from other threads.
//!
//! | module | what it is |
//! |---|---|
//! | `futures` | creates, resolves and fails asyncio futures |
//! | `task_future` | a cheaper future for proposals and reads, whose tasks resume together |
//! | `wakeups` | the callback of the loop that resumes those tasks, and flushes their next calls |
//! | `loop_waker`, `descriptor` | wakes the loop without the GIL, through a file descriptor or a helper thread |
//! | `time_budget` | how long a node may work in one turn of a busy loop |
//! | `call_queue` | passes the calls of other threads to a loop |
//! | `tokio_runtime` | the runtime of `AdminClient`, whose futures pyo3-async-runtimes passes to asyncio |

pub mod call_queue;
pub mod descriptor;
pub mod futures;
pub mod loop_waker;
pub mod task_future;
pub mod time_budget;
pub mod tokio_runtime;
pub mod wakeups;
