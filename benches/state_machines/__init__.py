"""The cost of SQLite state machines and of watches."""
