"""What a replicated class declares, and how its calls reach a `Log`.

| module | what |
|---|---|
| `_replicated` | `Replicated`, the `Schema` of its class, and the way of a call to its log |
| `_commands` | the decorators `command` and `query` |
| `_signature`, `_methods`, `_growth` | the types of a method; the versions of a command; the memory that it takes |
| `_guarded`, `_traced` | add a key or a fence to a call, and a span |
| `_options`, `_blocking`, `_appearance` | what type checkers, `help` and mocks see of a method |
| `_first_puts`, `_key_types` | warn of values that will come back changed, and of keys that cannot be stored |
| `_hidden` | objects and state machines without a current copy |
"""
