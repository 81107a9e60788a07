//! What callers observe.
//!
//! | module | what it is |
//! |---|---|
//! | `linearizability`, `linearization_search` | the history of each object; the search for a linearization of it |
//! | `exactly_once`, `acknowledged` | a call takes effect at most once, and is not lost once it is answered |
//! | `outcomes`, `termination` | every call ends, and reports its true outcome |
//! | `commits` | `commits()` yields what was applied |

pub(super) mod acknowledged;
pub(super) mod commits;
pub(super) mod exactly_once;
pub(super) mod linearizability;
pub mod linearization_search;
pub(super) mod outcomes;
pub(super) mod termination;
