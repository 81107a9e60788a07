"""How objects use a log of which this process has no replica.

| module | purpose |
|---|---|
| `_remote_backend` | owns the objects of a session, encodes their calls for the host, and decodes its answers |
| `_command_admission` | after the host has declined a command: waits until it admits some version of it |
| `_polling` | polls the host, and batches admission checks |
"""
