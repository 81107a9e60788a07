"""What the layers above get from the process in which they run. They use no other clock, randomness or thread, so a
seed decides all that they do in `aioraft.testing.World`. ruff checks that (`banned-api` in pyproject.toml).

| module | what |
|---|---|
| `_process` | `runtime`: clocks, randomness, threads, file locks, the environment |
| `_fork_imports`, `_fork_gate` | other threads at a fork: their imports; their use of SQLite |
| `_clock` | the clock of leases |
| `_threads` | work in a thread that no task owns |
| `_tasks` | tasks that begin later, also under an eager task factory |
| `_timeouts` | cheap timers for what rarely takes long; timers that do not keep a node alive |
| `_freezegun` | the real clocks and classes while a test uses freezegun |
| `_cross_loop_calls` | coroutines on the event loops of other threads |
| `_sync_adapter` | the asynchronous node behind a blocking one |
| `_code_digest` | whether two processes, or two runs, have the same replicated code |
| `_tracing` | where spans begin |
| `_shared_calls` | one call for all tasks that wait for the same thing |
| `_deadline` | a timeout that several calls share |
| `_futures` | the outcome of a future, without asyncio's warning about an unretrieved exception |
| `_cancel_scope` | cancellation of the body of an `async with` whose lock is lost |
| `_failure_backoff` | backoff for calls that keep failing |
| `_job_queue` | many small jobs, spread over iterations of the event loop |
| `_background_proposals` | the background proposals of many groups, spread over time |
"""

from ._process import runtime

__all__ = ["runtime"]
