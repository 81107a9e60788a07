"""Background loops, such as `Queue.consume`, and how they run the application's handlers.

| module | what |
|---|---|
| `_loops`, `_supervisor`, `_django_connections` | the loops; how they run a handler; Django's connections around it |
| `_rejoining` | the task in which a removed node joins anew, for which its loops and logs wait |
| `_skipped_time` | what `aioraft.testing.advance` needs of them |
"""
