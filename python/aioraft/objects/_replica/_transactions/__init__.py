"""The replica's side of transactions. The caller's is `aioraft.objects._transactions`.

| module | what |
|---|---|
| `_reader` | answers the reads of an attempt |
| `_ledger` | applies its entry, or rejects it |
| `_priorities` | the right of way of transactions that keep conflicting |
| `_idempotency_records` | remembers idempotency keys |
"""
