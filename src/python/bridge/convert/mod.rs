//! Conversions between Python's values and those of the other crates.
//!
//! | module | what it is |
//! |---|---|
//! | `payload`, `long_answer` | commands and results, as bytes |
//! | `errors`, `admin_answers` | the exception for each failure of a call; the outcomes of operators' requests |
//! | `settings`, `listen_at`, `driver_options` | `aioraft.Config`, the `listen` argument, and the driver that they describe |
//! | `membership_changes`, `lock_rows`, `group_rows`, `dicts` | plain values, as tuples and dicts |

pub mod admin_answers;
pub mod dicts;
pub mod driver_options;
pub mod errors;
pub mod group_rows;
pub mod listen_at;
pub mod lock_rows;
pub mod long_answer;
pub mod membership_changes;
pub mod payload;
pub mod settings;
