"""`Queue` and its jobs.

| module | what |
|---|---|
| `_queue`, `_jobs` | its methods; the types of their results |
| `_state`, `_turns` | on the replica: its tables; which waiters are woken |
| `_consumer`, `_rests` | on the caller: the loop of `consume`; its pauses after failures |
| `_intake`, `_running_job`, `_job_results` | on the caller: lease jobs; end one; wait for one |
"""
