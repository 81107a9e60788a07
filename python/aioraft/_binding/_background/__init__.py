"""Background loops, such as `Queue.consume`, and how they run the application's handlers.

| module | what it does |
|---|---|
| `_handler_loops` | repeats each loop's step, and stops the loops when their node or client closes |
| `_supervisor` | runs one call of a handler, and cancels it when its time or lease ends |
| `_django_connections` | cleans up Django's database connections around a handler |
| `_removed_node_rejoin` | lets a removed node join as a new member, while its loops and watches wait |
| `_test_clock` | lets `aioraft.testing.advance` find timers and consumers, and move their clock |
"""
