"""The replica's side of transactions. The caller's is `aioraft.objects._transactions`.

| module | job |
|---|---|
| `_reader` | answers the reads of an attempt at a transaction |
| `_transaction_applier` | applies the commit of a transaction, or rejects it |
| `_priorities` | gives priority to transactions that keep conflicting |
| `_idempotency_records` | remembers idempotency keys, with their results |
"""
