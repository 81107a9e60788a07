"""What a replicated class declares, and how its calls reach a `Log`.

| module | purpose |
|---|---|
| `_replicated` | `Replicated`, the `ClassSchema` that its class declares, and the path of a call to its log |
| `_commands` | the decorators `command` and `query` |
| `_typed_decorators` | those decorators for the ready-made objects, with fully typed options |
| `_signature` | encodes and decodes the arguments and the result of a method |
| `_bound_command` | one version of a command, bound to one object |
| `_memory_estimate` | estimates the memory that a command needs |
| `_keyed_and_fenced_commands` | sends commands with an idempotency key, a fence or caller-side steps |
| `_traced_commands` | sends commands inside a tracing span |
| `_blocking` | the types of blocking commands and queries |
| `_help_and_mock_support` | what `inspect`, `help` and mocks see of a method |
| `_object_repr` | the `repr` of ready-made objects |
| `_round_trip_warnings` | warns of records that will be read back changed |
| `_key_type_warnings` | warns of key types that cannot be stored |
| `_stale_read_guard` | makes fields raise in a process that has no replica |
"""
