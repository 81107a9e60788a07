//! The outcomes of the commands with an idempotency key, which their retries get (rule S6).
//!
//! The replicated state only knows that a key is used ([`crate::state::sessions::idempotency_keys`]). What became of
//! its command is known to each replica that has applied it. A replica keeps that as a *record*, until the key expires.
//! Records are no replicated state: two builds may encode one result differently, and nothing is decided by them. But
//! every full snapshot carries them ([`crate::state::key_outcomes`]), and so they reach restarted nodes, new members
//! and backups.
//!
//! | module | what it is |
//! |---|---|
//! | `recorder` | the Python class, which the other modules serve |
//! | `store` | the records of one log, within their limits |
//! | `segment` | a run of records, and their encoding |
//! | `journal` | a copy of the store on disk, for a state machine that replays nothing at a restart |
//! | `copies` | the newest results with their own classes |
//! | `request_digest` | tells a retry from another request with the same key |
//! | `data_digest` | does that for the Python arguments of a transaction, or of an object's command |

mod copies;
pub mod data_digest;
mod journal;
pub mod recorder;
pub mod request_digest;
mod segment;
mod store;
