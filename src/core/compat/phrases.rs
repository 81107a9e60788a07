//! Turns text that releases send or store, in place of an error code, into types.
//!
//! The wire and disk formats have no field for these distinctions, and the other side may run an earlier release. So
//! the phrases are formats: `tests/python/repository/test_matched_texts.py` pins them. Only `compat`
//! decides by the words of a message.

use crate::engine::{LOCK_LOST_REASON, TERM_ENDED_REASON};

/// Why a proposal was refused, from the reason in [`Failure::Refused`](crate::engine::Failure::Refused). A host sends
/// its clients only that text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// The lock or the term by which the proposal was fenced has ended.
    FenceEnded,
    /// Any other cause.
    Other,
}

impl RefusalCause {
    /// Classifies the reason of a refusal.
    pub fn parse(reason: &str) -> Self {
        match reason {
            LOCK_LOST_REASON | TERM_ENDED_REASON => Self::FenceEnded,
            _ => Self::Other,
        }
    }
}

const IN_BATCH: &str = ", for this entry or a later one of its batch";
const STALLED: &str = " was stalled";

/// What the stored reason of a [`Stop`](crate::engine::apply::replay_record::Stop) says about an entry that was not
/// applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StopReason {
    /// The state machine has not raised an exception, but has only taken long.
    pub is_stall: bool,
    /// Only the batch is known, and not which of its entries is at fault.
    pub is_in_batch: bool,
}

impl StopReason {
    pub fn parse(reason: &str) -> Self {
        Self { is_stall: reason.contains(STALLED), is_in_batch: reason.contains(IN_BATCH) }
    }

    /// The text for `method`, which has raised an exception of this `class`.
    pub fn format_exception(method: &str, class: &str, is_in_batch: bool) -> String {
        format!("{method} raised {class}{}", batch_suffix(is_in_batch))
    }

    /// The text for `method`, which is stalled.
    pub fn format_stall(method: &str, is_in_batch: bool) -> String {
        format!("{method}{STALLED}{}", batch_suffix(is_in_batch))
    }
}

fn batch_suffix(is_in_batch: bool) -> &'static str {
    if is_in_batch { IN_BATCH } else { "" }
}

/// Begins the description of a stalled migration.
pub(crate) const MIGRATION_PREFIX: &str = "migration ";

/// What a stalled member is running, from the description that it sends its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StalledWork {
    /// A migration of a `Database`.
    Migration,
    /// Any other single entry of the main log.
    MainLogEntry,
    /// Anything else, such as an entry of a group, a query or a snapshot.
    Other,
}

impl StalledWork {
    /// Classifies a description: "migration ...", or exactly "entry" and an index.
    pub fn parse(description: &str) -> Self {
        if description.starts_with(MIGRATION_PREFIX) {
            return Self::Migration;
        }
        match description.strip_prefix("entry ") {
            Some(index) if index.parse::<u64>().is_ok() => Self::MainLogEntry,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_reason_is_parsed_as_it_was_formatted() {
        for is_in_batch in [false, true] {
            let exception = StopReason::format_exception("apply", "KeyError", is_in_batch);
            assert_eq!(StopReason::parse(&exception), StopReason { is_stall: false, is_in_batch });
            let stall = StopReason::format_stall("apply", is_in_batch);
            assert_eq!(StopReason::parse(&stall), StopReason { is_stall: true, is_in_batch });
        }
    }
}
