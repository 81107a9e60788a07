//! The Python process in which a node runs.
//!
//! | module | what it is |
//! |---|---|
//! | `owner` | checks that a call comes from the thread, process and interpreter that created the node; handles forks |
//! | `clock` | the system's clocks, or those of a simulated machine |
//! | `sigterm` | defers termination by SIGTERM, so that blocking nodes can close |
//! | `kernel_file` | reads a file in /proc or /sys without releasing the GIL |

pub mod clock;
pub mod kernel_file;
pub mod owner;
pub mod sigterm;
