"""Clocks, randomness, threads and helpers for the event loop.

The layers above use no other clock, randomness or thread, so a random seed decides all that they do in
`aioraft.testing.World`. ruff checks that (`banned-api` in pyproject.toml).

| module | what it does |
|---|---|
| `_os_abstraction` | defines `runtime`: the clocks, randomness, threads, file locks and environment |
| `_fork_imports` | keeps a fork from interrupting the imports of other threads |
| `_sqlite_fork_gate` | keeps our threads out of SQLite while the process forks |
| `_lease_clock` | reads the clock that measures leases |
| `_threads` | runs work in a thread that no task owns |
| `_tasks` | starts and shields tasks alike with every task factory and Python version |
| `_transaction_context` | says whether a call comes from the function of a transaction, and detaches calls from it |
| `_coalesced_timeouts` | provides cheap timers, and timers that do not keep a node alive |
| `_context_variables` | sets a context variable for the duration of a block |
| `_fenced_bodies` | says under which locks a write is made |
| `_freezegun` | finds the real clocks and classes while a test uses freezegun |
| `_cross_loop_calls` | runs coroutines on the event loops of other threads |
| `_accept_sync_nodes` | reaches the asynchronous node behind a blocking one |
| `_code_digest` | hashes the application's replicated code, to compare it between processes or runs |
| `_tracing` | defines the hooks at which tracing spans begin |
| `_shared_calls` | lets all tasks that wait for the same thing share one call |
| `_deadline` | tracks a timeout that several calls share |
| `_futures` | inspects futures without asyncio's warning about an unretrieved exception |
| `_cancel_scope` | cancels the body of an `async with` whose lock is lost |
| `_failure_backoff` | delays the errors of calls that keep failing, so that retries cannot block the loop |
| `_time_sliced_jobs` | spreads many small jobs over iterations of the event loop |
| `_background_proposal_limit` | limits how many groups make their background proposals at once |
"""

from ._os_abstraction import runtime

__all__ = ["runtime"]
