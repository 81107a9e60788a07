//! Counters and histograms of a node. Each belongs to one thread, which copies it to the node's status once per
//! iteration of its loop.

mod histogram;
mod limits;

pub use self::histogram::{BOUNDS_NS, Histogram};
pub use self::limits::{LIMITS, Limit, LimitCounters, Refusals};
