//! The counters of a node's status. Each is declared once, in [`counter_table`](crate::counter_table).
//!
//! From there it reaches the engine's and the node's status, the answer to operators and clients, and Python's dicts.
//! To add one, add its row, give it its value where the compiler asks, and name it in the typed results `Status`
//! (`python/aioraft/_binding/_wire/_status.py`) and `NodeStatus` (`python/aioraft/_cli/_cluster/_members.py`).

/// Passes `input` and the counters to the macro `then`. Each counter has its tag in
/// [`messages::admin::Status`](crate::messages::admin::Status), which no other field there may have or have had.
#[macro_export]
macro_rules! counter_table {
    ($then:ident { $($input:tt)* }) => {
        $then! {
            { $($input)* }
            engine {
                /// Proposals sent again while an earlier attempt could still succeed.
                reproposals = "19",
                /// Entries that were skipped, mostly because their command had been applied before.
                duplicates_skipped = "20",
            }
            log {
                /// Fsyncs of the log since the start.
                fsyncs = "21",
                /// Duration of the last fsync in nanoseconds.
                fsync_last_ns = "22",
                /// Duration of the longest fsync since the start in nanoseconds.
                fsync_max_ns = "23",
                /// Bytes of the log's files on disk.
                log_bytes = "24",
            }
        }
    };
}

macro_rules! define_counters {
    ({} engine $engine:tt log $log:tt) => {
        define_counters!(EngineCounters, "The counters of one group's engine.", $engine);
        define_counters!(LogCounters, "The counters of the log's files, which all groups of a node share.", $log);
    };
    ($name:ident, $doc:literal, { $($(#[$meta:meta])* $field:ident = $tag:tt,)* }) => {
        #[doc = $doc]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name {
            $($(#[$meta])* pub $field: u64,)*
        }

        impl $name {
            /// The name and the value of each counter.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($field), self.$field)),*].into_iter()
            }
        }
    };
}

counter_table!(define_counters {});

/// Defines a protobuf message that has a field for each counter. The previous release reads them there, not in a nested
/// message.
macro_rules! message_with_counters {
    (
        { $(#[$meta:meta])* pub struct $name:ident { $($fields:tt)* } }
        engine { $($(#[$engine_meta:meta])* $engine:ident = $engine_tag:tt,)* }
        log { $($(#[$log_meta:meta])* $log:ident = $log_tag:tt,)* }
    ) => {
        $(#[$meta])*
        pub struct $name {
            $($fields)*
            $($(#[$engine_meta])* #[prost(uint64, tag = $engine_tag)] pub $engine: u64,)*
            $($(#[$log_meta])* #[prost(uint64, tag = $log_tag)] pub $log: u64,)*
        }

        impl $name {
            /// Replaces the engine's counters.
            #[must_use]
            pub fn with_engine_counters(self, counters: $crate::app_channel::EngineCounters) -> Self {
                Self { $($engine: counters.$engine,)* ..self }
            }

            /// Replaces the log's counters.
            #[must_use]
            pub fn with_log_counters(self, counters: $crate::app_channel::LogCounters) -> Self {
                Self { $($log: counters.$log,)* ..self }
            }

            /// The log's counters.
            pub fn log_counters(&self) -> $crate::app_channel::LogCounters {
                $crate::app_channel::LogCounters { $($log: self.$log,)* }
            }
        }
    };
}
pub(crate) use message_with_counters;
