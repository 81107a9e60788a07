"""`Queue` and its jobs. CONTRIBUTING.md lists what a new command needs.

| module | purpose |
|---|---|
| `_queue` | the commands and queries of `Queue` |
| `_jobs` | the types of their results |
| `_state` | on the replica: the queue's tables, and the life cycle of a job |
| `_cancelled_items` | on the replica: compares a submitted item with that of a cancelled job |
| `_wakeups` | on the replica: chooses the waiters to wake |
| `_consumer_calls` | the methods of a queue that a consumer uses |
| `_consumer` | on the caller: the loop of `consume` |
| `_job_fetcher` | on the caller: leases jobs for that loop |
| `_running_job` | on the caller: finishes, fails or postpones a leased job |
| `_job_results` | on the caller: waits for a job's result |
"""
