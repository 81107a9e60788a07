"""The replica's side of transactions. The caller's is `aioraft.objects._transactions`.

| module | what |
|---|---|
| `_reader` | answers the reads of an attempt |
| `_ledger` | applies its entry, or rejects it |
| `_favour`, `_receipts` | give the right of way; remember idempotency keys |
"""
