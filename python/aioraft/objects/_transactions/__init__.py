"""Transactions, and commands with a key or a fence. docs/internals.md has their rules, X1 to X7.

A transaction's function runs on the caller. Each run is an *attempt*. It collects *reads*, which say what it has
looked at, and *steps*: encoded commands of ready-made objects. One entry carries both.

`_attempt` collects them, behind the public class in `_transaction`. `_run` commits and repeats attempts.
`_using` gives a single command a key or a fence.
`_handlers` lets a transaction end a job. The node's side is in `_replica._transactions`, and the entries and verdicts
are in `_wire._transactions`.

`_scopes` says what each method of a ready-made object reads, and `_own_steps` which steps a read takes along.
`_direct` watches the calls that lack `t.on`, and `_options` the keywords of `transact`.
`_marks` tells a repeat from another call with its key.
`_keys` converts the keys that a build with other types has read.
"""
