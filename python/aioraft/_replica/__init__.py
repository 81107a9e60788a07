"""A node's copy of a log: applies entries, takes snapshots, admits commands, and compares states."""
