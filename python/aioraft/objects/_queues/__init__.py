"""`Queue` and its jobs. CONTRIBUTING.md lists what a new command needs.

| module | what |
|---|---|
| `_queue`, `_jobs` | its methods; the types of their results |
| `_state`, `_wakeups` | on the replica: its tables; which waiters are woken |
| `_calls` | between both sides: what a consumer uses of it |
| `_consumer`, `_job_fetcher`, `_running_job` | on the caller: the loop of `consume`; leasing jobs; ending one |
| `_job_results` | on the caller: the wait for a job |
"""
