//! Counters and histograms of a node. Each belongs to one thread, which copies it to the status once per round.

mod histogram;
mod limits;

pub use self::histogram::{Histogram, BOUNDS_NS};
pub use self::limits::{Limit, LimitCounters, Refusals, LIMITS};
