//! The data of the ready-made objects (`aioraft.objects`).
//!
//! | module | what it is |
//! |---|---|
//! | `rows` | the rows of a `Table`, with their indexes and their digest |
//! | `decoded_size` | how much memory encoded data takes once Python has decoded it |

pub mod decoded_size;
pub mod rows;
