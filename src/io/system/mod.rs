//! What a node needs from the operating system, besides its files and sockets.
//!
//! | module | what it is |
//! |---|---|
//! | [`clock`] | reads boottime and the wall clock for the engine. Code that only times its own waits uses `Instant` |
//! | [`nonces`] | the random numbers of a node's start |
//! | [`inherited`] | closes a node's files in forked children |
//! | [`holders`] | finds the processes that use a TCP port or a file |

pub mod clock;
pub mod holders;
pub mod inherited;
pub mod nonces;
