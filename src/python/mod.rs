//! The Python helpers that [`bridge`](crate::bridge) and [`raw`](crate::raw) share.
//!
//! | module | what it is |
//! |---|---|
//! | [`exit`] | keeps the interpreter's exit from aborting a thread in which Rust calls Python |
//! | [`hints`] | arguments and results whose exact Python types appear in the stubs |
//! | [`logging`] | records for Python's `logging` |

pub mod exit;
pub mod hints;
pub mod logging;
