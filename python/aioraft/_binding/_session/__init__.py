"""The remote route: how a process uses a log of which it has no copy.

| module | what |
|---|---|
| `_session` | `Session`: makes the core, and owns the objects that use it |
| `_route` | encodes their calls for the host, and decodes its answers |
| `_negotiation`, `_asking` | what follows if the host declines a command |
| `_generations`, `_queued` | by which number it names its types; the commands that wait for that |
| `_key_lifetime` | how long a client's idempotency keys last |
"""
