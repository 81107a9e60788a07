//! The hot paths in isolation, for two programs: `hot_paths` measures their time, and `instructions` counts their
//! instructions.
//!
//! Each path runs in batches, as in a node: there, each iteration of the loop handles all new calls as one batch.

#![allow(dead_code)] // each of the two programs uses only a part

pub mod engines;
pub mod frames;
pub mod logs;
pub mod queues;

/// The value of each command.
pub const VALUE: [u8; 64] = [0x5a; 64];
