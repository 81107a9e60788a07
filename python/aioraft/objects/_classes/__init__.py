"""What a replicated class declares, and how its calls reach a `Log`.

| module | what |
|---|---|
| `_replicated` | `Replicated`, the `ClassSchema` of its class, and the way of a call to its log |
| `_commands` | the decorators `command` and `query` |
| `_signature`, `_methods`, `_memory_estimate` | the types of a method; the versions of a command; the memory that it takes |
| `_guarded_commands`, `_traced_commands` | add a key or a fence to a call, and a span |
| `_options`, `_blocking`, `_introspection` | what type checkers, `help` and mocks see of a method |
| `_round_trip_warnings`, `_key_types` | warn of values that will come back changed, and of keys that cannot be stored |
| `_stale_read_guard` | objects and state machines without a current copy |
"""
