//! The Python helpers that [`bridge`](crate::bridge) and [`raw`](crate::raw) share.
//!
//! | module | what it is |
//! |---|---|
//! | [`hints`] | arguments and results whose types the stubs know exactly |
//! | [`logging`] | records for Python's `logging` |

pub mod hints;
pub mod logging;
