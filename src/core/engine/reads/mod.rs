//! Linearizable reads by ReadIndex (Raft thesis 6.4). A *read barrier* is a call that waits for a read index.
//!
//! | module | what it is |
//! |---|---|
//! | `read_index` | requests a read index from raft-rs, and ends the barriers with it |
//! | `rounds` | lets many barriers share one round, and retries a round without an answer |

pub(super) mod read_index;
pub(super) mod rounds;
