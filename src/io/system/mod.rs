//! What a node needs from the operating system.
//!
//! | module | what it is |
//! |---|---|
//! | [`clock`] | reads boottime and the wall clock for the engine. Code that only times its own waits uses `Instant` |
//! | [`nonces`] | the random numbers of a node's start |
//! | [`files`] | the operations on files that differ between Unix and Windows |
//! | [`inherited`] | closes a node's files in forked children |
//! | [`holders`] | finds the processes that use a TCP port or a file |
//! | [`socket_owner`] | finds out whether this user has opened a loopback connection |
//! | `windows` | users and error codes on Windows |
//! | [`blocking`] | the threads for the blocking work of tasks |
//! | [`panics`] | stops a node or client whose task has panicked |
//! | [`descriptors`] | waits while no file descriptor is free |

pub(crate) mod blocking;
pub mod clock;
pub(crate) mod descriptors;
pub(crate) mod files;
pub mod holders;
#[cfg_attr(windows, path = "inherited/windows.rs")]
pub mod inherited;
pub mod nonces;
pub(crate) mod panics;
pub(crate) mod socket_owner;
#[cfg(windows)]
pub(crate) mod windows;
