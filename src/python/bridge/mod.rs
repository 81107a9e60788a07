//! The Python classes. They connect an asyncio event loop with the driver, the thread that runs a node or a client.
//!
//! Each folder uses only those below it in this table (`tests/python/repository/test_bridge_layers.py`).
//!
//! | module | what it is |
//! |---|---|
//! | `node` | `DriverHandle`, the class behind `aioraft.Node`: sends calls to the driver, and dispatches its answers |
//! | `admin` | the operator's tools |
//! | `test_doubles` | simulated machines, network faults, and a driver without Raft |
//! | `calls` | the bookkeeping of pending calls |
//! | `state_machine` | calls the user's state machine: `apply`, queries, snapshots and upgrades |
//! | `key_outcomes` | the outcomes of commands with an idempotency key, for their retries |
//! | `tables` | the data of the ready-made objects |
//! | `logging` | passes tracing's events to Python's `logging` |
//! | `convert` | conversions of arguments, results and errors |
//! | `asyncio` | futures, and waking the event loop |
//! | `process` | threads, forks, signals and clocks |
//!
//! Two rules hold in this module. First, the driver's threads never take the GIL, so they own no Python objects. The
//! only exception is large `bytes` of a snapshot: the driver's threads read them, and PyO3 releases them on the next
//! thread that takes the GIL. Second, no Python code runs while the state of a `DriverHandle` is locked, because it
//! could call the same `DriverHandle`. Even the release of an object can run Python code, though not that of `bytes`.
//!
//! Free-threaded CPython has no GIL; there, "holds the GIL" means "is attached to the interpreter". A garbage
//! collection or a fork stops each attached thread at its next Python code, and waits for that. By the second rule,
//! which holds for every lock here, no thread is stopped with a lock that another one waits for. Nothing may rely on
//! the GIL to make two steps one: a check and the change that it allows share one lock.

pub mod admin;
pub mod asyncio;
pub mod calls;
pub mod convert;
pub mod key_outcomes;
pub mod logging;
pub mod node;
pub mod process;
pub mod state_machine;
pub mod tables;
pub mod test_doubles;
