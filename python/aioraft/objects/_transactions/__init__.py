"""The caller's side of transactions, and commands with a key or a fence.

docs/contributing/transactions.md explains the words, and follows a conflict through these modules. docs/internals.md
has the rules, X1 to X7. The replica's side is in `_replica._transactions`, and what passes between the two is in
`_wire._transactions`.

| module | what |
|---|---|
| `_transaction` | the public class, which a transaction's function gets |
| `_run` | runs that function, commits, and repeats both until there is an outcome |
| `_attempt` | one run of the function: answers its calls, and collects the two next things |
| `_reads` | what an attempt has read, and from which state |
| `_steps` | the commands that it wants to commit |
| `_prefetch` | the reads that it asks for before the function does |
| `_contention` | what a transaction does when it keeps conflicting (rule X4) |
| `_direct` | the calls of the function that lack `t.on` (rules X6, X7) |
| `_errors` | the errors that say what was written |
| `_scopes`, `_keys` | what each method of a ready-made object reads; keys of builds with other types |
| `_fingerprints`, `_kept_results`, `_result_size` | with an idempotency key: which call has used it, and its result |
| `_options`, `_using`, `_handlers` | the keywords of `transact`; a single command with a key or fence; ending a job |
"""
