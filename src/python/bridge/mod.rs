//! The Python classes. They connect an asyncio event loop with the driver, the thread that runs a node or a client.
//!
//! | module | what it is |
//! |---|---|
//! | [`core`] | `DriverHandle`, the class behind `aioraft.Node`: checks a call, creates its future, sends it to the driver |
//! | `lifecycle` | the phases of a `DriverHandle`: connects it to its event loop, and stops it |
//! | [`drain`] | handles the driver's messages (completions) on the loop's thread, in bounded slices |
//! | [`share`] | how long those slices are on a busy loop |
//! | [`machine`] | calls the user's state machine, and decides which exceptions stop the node |
//! | [`batch_progress`], [`slow_commands`] | which entry of a batch is running; warnings about slow entries |
//! | [`first_calls`] | what became of the commands with an idempotency key, for their repeats |
//! | [`fresh_entries`] | the entries that were just applied, for the readers of `commits()` |
//! | [`result_copies`] | has the results of a state machine beside objects encoded in time |
//! | [`replay`] | lets Python check the state that a replay gives |
//! | [`capture`], [`chunks`] | `Capture` and `Chunks`: a snapshot that Python writes, and one that it reads |
//! | [`tail`] | the commands that follow the state in a backup of an earlier moment |
//! | [`state`], [`calls`], [`slab`], [`cursor_waiters`], [`leadership`] | pending calls, and what they wait for |
//! | [`call_queue`] | passes calls of other threads to an event loop |
//! | [`call_stats`] | counts and times calls |
//! | [`futures`] | creates, resolves and fails asyncio futures |
//! | [`task_future`] | a cheaper future for proposals, whose tasks resume together |
//! | [`outbox`] | batches proposals, and reads, that are made together |
//! | [`loop_waker`], [`descriptor`] | wakes the loop, through a file descriptor or a helper thread |
//! | [`owner`] | checks that a call comes from the thread, process and interpreter that created the node |
//! | [`entry`], [`unchecked`] | `Entry`; the unsafe code that reuses one, and passes it to `apply` |
//! | [`rows`] | the rows of a `Table`, with their indexes and their digest |
//! | [`weight`] | how much memory encoded data takes once Python has decoded it |
//! | [`kernel_file`] | reads a file in /proc or /sys without releasing the GIL |
//! | [`query_caller`] | tells a running query whether its client still waits |
//! | [`recording_callback`] | keeps the exceptions of SQL callbacks, which `sqlite3` discards |
//! | [`sigterm`] | defers the end by SIGTERM, so that blocking nodes can close |
//! | [`faults`] | network faults between the nodes of a test |
//! | [`claims`] | `Claims`: locks, elections and timers |
//! | [`caller`] | `GroupRoutes`, `ClaimNumbers`, and the margins of leases |
//! | [`settings`], [`listen_at`], [`payload`], [`changes`] | conversions from and to Python |
//! | [`status`], [`metrics`], [`locks`], [`group_rows`], [`log_rows`], [`dicts`], [`errors`] | conversions to Python |
//! | [`long_answer`] | a result for a client that is encoded in parts |
//! | [`admin`], [`rare_calls`] | `AdminClient`: an operator's requests to a node; the runtime on which they run |
//! | [`inspect`], [`recover`] | reads a data directory without a node, or makes its node the only member |
//! | [`restore`] | starts a new cluster from a backup, or reads a backup |
//! | [`logging`], [`stall_log`] | passes tracing and slog events to Python's `logging`, even if the loop is blocked |
//! | [`start`] | starts a driver |
//! | [`groups`] | `Groups`: the Raft groups that a node runs in addition to its own log |
//! | [`world`] | a simulated cluster with Python state machines |
//! | [`machines`], [`clock`] | simulated machines, on which whole applications run; their clocks, or the real ones |
//! | `echo` | a driver without Raft, to test and measure the Python classes alone (feature `echo`) |
//!
//! Two rules hold in this module. First, the driver's threads never take the GIL, so they own no Python objects. The
//! only exception is large `bytes` of a snapshot: the driver's threads read them, and PyO3 releases them on the next
//! thread that takes the GIL. Second, no Python code runs while the [`state`] of a `DriverHandle` is locked, because it could
//! call the same `DriverHandle`. Even the release of an object can run Python code, though not that of `bytes`.
//!
//! Free-threaded CPython has no GIL; there, "holds the GIL" means "is attached to the interpreter". A garbage
//! collection or a fork stops each attached thread at its next Python code, and waits for that. By the second rule,
//! which holds for every lock here, no thread is stopped with a lock that another one waits for. Nothing may rely on
//! the GIL to make two steps one: a check and the change that it allows share one lock.

pub mod admin;
pub mod asyncio;
pub mod calls;
pub mod convert;
pub mod logging;
pub mod node;
pub mod process;
pub mod state_machine;
pub mod tables;
pub mod test_doubles;
