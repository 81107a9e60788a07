"""The caller's side of transactions, and commands with a key or a fence.

docs/contributing/transactions.md defines the terms, and follows a conflict through these modules.
docs/contributing/invariants.md has the rules, X1 to X7. The replica's side is in `_replica._transactions`, and what
passes between the two is in `_wire._transactions`.

| module | purpose |
|---|---|
| `_transaction` | the public class, which a transaction's function gets |
| `_run` | runs that function, commits, and retries both until there is an outcome |
| `_attempt` | one execution of the function: answers its calls, and collects its reads and steps |
| `_reads` | what an attempt has read, and from which state |
| `_steps` | the commands that an attempt wants to commit |
| `_prefetch` | requests reads before the function needs them |
| `_contention` | priority, wait queues and backoff after repeated conflicts (rule X4) |
| `_direct_calls` | the calls of the function that lack `t.on` (rules X6, X7) |
| `_arguments` | gives each attempt all items of the iterators among its arguments |
| `_errors` | builds errors that say what was written |
| `_read_scopes` | what each method of a ready-made object reads |
| `_cross_build_keys` | converts the keys of reads between builds with different key types |
| `_idempotency_fingerprints` | distinguishes a retry from a different call with the same idempotency key |
| `_request_data` | finds the data that a retry must have in common with its first call |
| `_kept_results` | encodes the result that an idempotency key keeps |
| `_result_size` | detects a result that is too long to keep |
| `_misplaced_options` | refuses or warns of a keyword of `transact` that was meant for the function |
| `_using` | gives a single command an idempotency key or a fence |
| `_handlers` | `transactional`: completes a job in its handler's transaction |
"""
