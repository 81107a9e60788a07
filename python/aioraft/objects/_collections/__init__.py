"""`Dict`, `Map`, `Set`, `List` and `Counter`, and what they share with queues and topics.

| module | what |
|---|---|
| `_collection`, `_dict`, `_ready_made` | the base class; `Dict`; the others |
| `_deadlines`, `_increment` | on the replica: expiry; the arithmetic of `increment` |
| `_value_signature`, `_unknown_keys` | on the caller: read results; report the keys that an enum lacks |
| `_caller_steps` | on the caller: what needs the application's code |
"""
