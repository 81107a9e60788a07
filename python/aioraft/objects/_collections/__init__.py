"""`Dict`, `Map`, `Set`, `List` and `Counter`, and what they share with queues and topics.

| module | purpose |
|---|---|
| `_collection` | the base class of objects that store the application's values |
| `_dict` | `Dict` |
| `_ready_made` | `Counter`, `Set`, `List` and `Map` |
| `_deadlines` | on the replica: schedules the expiry of keys |
| `_equal_keys` | on the replica: finds the row of a `Map`'s key that has several spellings |
| `_increment` | on the replica: the arithmetic of `Dict.increment` |
| `_value_signature` | on the caller: encodes values, and decodes results |
| `_unknown_keys` | on the caller: reports the keys that its enum or literal lacks |
| `_caller_side_evaluation` | on the caller: the parts of a command that need the application's code |
"""
