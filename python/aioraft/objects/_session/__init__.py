"""How objects use a log of which this process has no copy.

| module | what |
|---|---|
| `_remote_backend` | owns the objects of a session, encodes their calls for the host, and decodes its answers |
| `_negotiation`, `_polling` | what follows if the host declines a command |
"""
