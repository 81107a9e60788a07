"""Transactions, and commands with a key or a fence. docs/internals.md has their rules, X1 to X6.

A transaction's function runs on the caller. Each run is an *attempt*. It collects *reads*, which say what it has
looked at, and *steps*: encoded commands of ready-made objects. One entry carries both.

On the caller, `_transaction` collects them, `_run` commits and repeats attempts, and `_lines` orders those of one
process on a hot key. `_guarded` sends a single command with a key or a fence. All reach their log through `_channels`.

On a node, `_ledger` applies the entries, by the `_history` of each object and the `_receipts` of keys. `_reader`
answers reads, and `_admission` checks entries before they are proposed. Steps are tried on a `_draft` of their object.

`_records` has the entries and questions, and `_scopes` says what each method of a ready-made object reads.
`_marks` tells a repeat from another call with its key.
`_keys` converts the keys that a build with other types has read.
"""
